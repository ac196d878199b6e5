"""`zg ui` and Python's child `zg` act with the user's key, and for nobody else."""

import json
import re
import signal
from urllib.parse import urlsplit

import pytest

from lab import make_venv, until

# Prints the status and the body of a response. Arguments: URL, then headers as NAME:VALUE.
GET = """#!/usr/bin/python3
import http.client, sys, urllib.parse
url = urllib.parse.urlsplit(sys.argv[1])
connection = http.client.HTTPConnection(url.netloc)
connection.request("GET", url.path, headers=dict(it.split(":") for it in sys.argv[2:]))
response = connection.getresponse()
print(response.status, response.read().decode())
"""
# Never responds, and prints what it receives.
LISTEN = """#!/usr/bin/python3
import socket
listener = socket.create_server(("127.0.0.1", 8123))
print("listening", flush=True)
while True:
    print("received", listener.accept()[0].recv(9999), flush=True)
"""
# Uses the cluster, waits for the file `go`, and uses it again.
TWO_JOBS = """import os, time, ziggurat
client = ziggurat.Client()
for word in ["first", "second"]:
    job = client.submit(["echo", word])
    job.wait()
    print(job.log(), flush=True)
    while not os.path.exists("go"):
        time.sleep(0.1)
"""
FIND_CHILD = "pgrep -f 'ui --[s]ocket'"


@pytest.fixture(scope="module")
def mal(shared_cluster):
    """Another user of Ann's laptop."""
    mal = shared_cluster.laptop.shell("mal", "mal")
    mal.write({"get": GET, "listen": LISTEN})
    return mal


def test_only_the_address_that_it_prints_opens_the_dashboard(ann, mal):
    number = ann.ok("zg -q submit --hold --name secret-name -- true").strip()
    ann.write({"browser": '#!/bin/sh\necho "$1" > opened; sleep 300\n'})
    ui = ann.start("ui", "env BROWSER=./browser zg -q ui secret-name", "http://")
    dashboard, view = ann.log("ui").split()[-1].split("#")
    assert view == f"/jobs/{number}"

    # The browser gets a private file that leads there.
    until("the browser has started", lambda: ann.run("test -s opened").code == 0)
    file = ann.ok("cat opened").strip()
    assert f"{dashboard}#{view}" in ann.ok(f"cat {file}")
    mal.fails(f"cat {file}", "Permission denied")

    address = urlsplit(dashboard)
    origin, token = f"http://{address.netloc}", address.path.strip("/")
    seen = mal.run("cat /proc/*/cmdline /proc/*/environ; ls -lR /tmp /var/tmp /run /dev/shm").output
    assert "secret-name" in seen and token not in seen
    assert re.findall(r"\S+:\d+", ann.ok("ss -ltnH")) == [address.netloc]

    wrong = token[::-1]
    for path in ["", "api/v1/jobs", "metrics", "readyz", f"{wrong}/", f"{wrong}/api/v1/jobs"]:
        for header in ["", f"'Authorization:Bearer {wrong}'"]:
            answer = mal.ok(f"./get {origin}/{path} {header}")
            assert answer.startswith("401 ") and token not in answer, (path, answer)

    for request in [
        f"{dashboard}api/v1/jobs",
        f"{origin}/api/v1/jobs 'Authorization:Bearer {token}'",
    ]:
        status, jobs = mal.ok(f"./get {request}").split(" ", 1)
        assert (status, json.loads(jobs)[0]["name"]) == ("200", "secret-name")

    ui.send_signal(signal.SIGHUP)
    assert ui.wait(120) == 0
    ann.fails(f"cat {file}", "No such file")


def test_pythons_child_is_private_comes_back_and_ends_with_it(ann, mal):
    ann.activate(make_venv(ann.home / "venv"))
    ann.write({"a.py": TWO_JOBS})
    python = ann.start("python", "python a.py", "first")

    ann.ok("ss -ltnH", "")
    (socket,) = re.findall(r"/tmp/zg-ui-\S+", mal.ok("ss -lxH"))
    connect = f"import socket; socket.socket(socket.AF_UNIX).connect('{socket}')"
    mal.fails(f'python3 -c "{connect}"', "Permission denied")

    ann.ok(f"kill -KILL $({FIND_CHILD}) && touch go")
    assert python.wait(120) == 0 and "second" in ann.log("python"), ann.log("python")
    until("the child has ended", lambda: ann.run(FIND_CHILD).code == 1)


def test_python_sends_no_token_to_the_port_of_another_user(ann, mal):
    ann.activate(make_venv(ann.home / "venv"))
    listener = mal.start("listen", "./listen", "listening")

    variables = "ZG_URL=http://127.0.0.1:8123 ZG_TOKEN=$(zg token add)"
    use = "python -c 'import ziggurat; list(ziggurat.Client().jobs())'"
    ann.fails(f"{variables} {use}", "the token is not sent")

    until("the connection has arrived", lambda: "received" in mal.log("listen"))
    assert set(mal.log("listen").splitlines()) == {"listening", "received b''"}
    listener.kill()
    listener.wait()
