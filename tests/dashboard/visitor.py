"""A person with a real browser, who finds elements as a screen reader announces them."""

from contextlib import contextmanager

from lab import require_packages, require_programs, until

# Seconds to wait for something to appear.
PATIENCE = 60
# Below the ephemeral ports, in the machine's own network. With port 0, the driver takes a port that
# is free for IPv6, and exits if the cluster uses it for IPv4.
DRIVER_PORT = 9515
TAGS = {
    "button": "button",
    "link": "a",
    "field": "input, textarea",
    "dialog": "dialog[open]",
    "table": "table",
}
FLAGS = [
    "headless=new",
    # Chromium's sandbox does not work as root.
    "no-sandbox",
    "disable-gpu",
    "disable-quic",
    "no-first-run",
    # The browser then ends with its driver.
    "remote-debugging-pipe",
    "disable-background-networking",
    "disable-component-update",
    "disable-sync",
    "window-size=1440,900",
]


class Visitor:
    def __init__(self, machine):
        require_programs("/usr/bin/chromium", "chromedriver")
        require_packages("selenium")
        # The first tier collects these tests without selenium.
        from selenium.webdriver import ChromeOptions, Remote
        from selenium.webdriver.remote.file_detector import UselessFileDetector

        options = ChromeOptions()
        options.binary_location = "/usr/bin/chromium"
        for flag in [*FLAGS, f"user-data-dir={machine.directory}/browser"]:
            options.add_argument(f"--{flag}")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})

        shell = machine.shell("browser", TMPDIR=str(machine.directory))
        shell.start("driver", f"chromedriver --port={DRIVER_PORT}", "started successfully")
        self.browser = Remote(f"http://127.0.0.1:{DRIVER_PORT}", options=options)
        # The driver reads uploads from this machine's disk.
        self.browser.file_detector = UselessFileDetector()

    def sign_in(self, url, token, name):
        self.name = name
        self.is_operator = name == "operator"
        self.browser.get("about:blank")
        self.browser.get(f"{url}/#token={token}")
        self.until(name, lambda: self.texts("#caller") == [name])

    def go(self, view):
        self.browser.execute_script("location.hash = arguments[0]", f"#/{view}")

    @contextmanager
    def another(self, kind, url):
        """Opens a tab or a window, and yields its handle. Returns to the first one at the end."""
        first = self.browser.current_window_handle
        self.browser.switch_to.new_window(kind)
        handle = self.browser.current_window_handle
        self.browser.get(url)
        try:
            yield handle
        finally:
            self.browser.switch_to.window(handle)
            self.browser.close()
            self.browser.switch_to.window(first)

    def resize(self, width, height=800):
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def until(self, what, look):
        """Repeats `look` until it returns something."""
        from selenium.common.exceptions import StaleElementReferenceException

        return until(
            f"the page shows {what}",
            look,
            PATIENCE,
            # The page was updated meanwhile.
            ignoring=StaleElementReferenceException,
            show=lambda: f"{self.browser.current_url}\n{self.text()}",
        )

    def text(self):
        # A page that is being reloaded may have no body yet.
        return "".join(body.text for body in self.browser.find_elements("css selector", "body"))

    def texts(self, selector):
        """The texts of the visible elements that match."""
        script = (
            "return [...document.querySelectorAll(arguments[0])].filter((it) => "
            "it.checkVisibility())"
        )
        return [
            " ".join(text.split())
            for text in self.browser.execute_script(f"{script}.map((it) => it.innerText)", selector)
        ]

    def find(self, role, name):
        def named():
            return [
                it
                for it in self.browser.find_elements("css selector", TAGS[role])
                if it.accessible_name == name
            ]

        return self.until(f"{role} '{name}'", named)[0]

    def press(self, role, name):
        self.until(f"{role} '{name}' that stays", lambda: self.find(role, name).click() or True)

    def click(self, selector):
        def found():
            return self.browser.find_elements("css selector", selector)

        self.until(selector, lambda: any(it.click() or True for it in found()))

    def fill(self, **fields):
        for name, text in fields.items():
            field = self.find("field", name.replace("_", " "))
            field.clear()
            field.send_keys(text)

    def sees(self, *texts):
        """Waits until the page shows all of these texts at the same time."""
        self.until(" and ".join(texts), lambda: all(text in self.text() for text in texts))

    def rows(self, table):
        return [
            row.text for row in self.find("table", table).find_elements("css selector", "tbody tr")
        ]

    def complaints(self):
        """Returns the new messages of the browser's console."""
        entries = self.browser.execute("getLog", {"type": "browser"})["value"]
        # The browser's own start page complains about a machine without a network.
        entries = [entry for entry in entries if not entry["message"].startswith("chrome://")]
        return [f"{entry['level']}: {entry['message']}" for entry in entries]
