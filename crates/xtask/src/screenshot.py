"""Takes a screenshot of the dashboard. Usage: screenshot.py ADDRESS FILE BROWSER_PROFILE_DIR"""

import os
import sys
import time

from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service

address, file, profile = sys.argv[1:]
options = ChromeOptions()
options.binary_location = "/usr/bin/chromium"
flags = [
    "headless=new",
    "disable-background-networking",
    "disable-component-update",
    "disable-sync",
    "no-first-run",
]
# Chromium does not start as root with its sandbox.
flags += ["no-sandbox"] if os.geteuid() == 0 else []
for flag in [*flags, "hide-scrollbars", "window-size=1366,900", f"user-data-dir={profile}"]:
    options.add_argument(f"--{flag}")
browser = Chrome(service=Service("/usr/bin/chromedriver"), options=options)
browser.get(address)
# Time for the table and its thumbnails to load.
time.sleep(10)
browser.save_screenshot(file)
browser.quit()
