"""Changes that neither the size nor the time of a file shows, and files that change their kind."""

import os
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor as Executor

LIST = "find out -printf '%p %y\\n' | sort; grep -r . out | sort"
kept = []


def run(script):
    return subprocess.check_output(["sh", "-ec", script], text=True)


def read_on():
    if not kept:
        kept.append(open("out/feed"))
    kept[0].seek(0)
    return kept[0].read()


if __name__ == "__main__":
    run("mkdir -p out/run/deep")
    run(
        "cd out; echo start > feed; for n in 1 2 3 4; do echo $n > $n; touch -d 2020-01-01 $n; done"
    )

    with Executor(1) as executor:

        def call(script):
            print(executor.submit(run, script).result(), end="")

        executor.submit(time.sleep, 2).result()
        call("cd out; mv 2 1; mv 3 2")
        call("cd out; mv 2 1; cp -p 4 copy; echo new > z; sleep 0.1; echo newer > a")
        print(run("cd out; cat 1; date -r copy +%Y; test z -nt a || echo in order"))

        run("cd out; mv run old; mkdir run new; echo x > new/x; echo file > name")
        call("cd out; find run; rm name; mv new name")

        for line in ("one", "two"):
            print(executor.submit(read_on).result())
            run(f"echo {line} >> out/feed")

        call("echo locked > out/none; chmod 0 out/none")
        print(os.stat("out/none").st_mode, run("chmod 600 out/none"))
        assert executor.submit(run, LIST).result() == run(LIST)
    print(run(f"{LIST}; rm -r out"))
