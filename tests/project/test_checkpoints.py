"""An attempt finds the files of earlier ones as they would be on a disk of its own."""

import pytest

pytestmark = pytest.mark.kinds("rootless", slow=["root", "bare"])

# The first attempt is killed with its rows in the journal. The second closes the database.
DATABASE = """
import os, sqlite3, sys
attempt = int(os.environ["ZG_ATTEMPT"])
os.makedirs(os.path.dirname(sys.argv[1]), exist_ok=True)
rows = sqlite3.connect(sys.argv[1], isolation_level=None)
rows.execute("pragma journal_mode = wal")
rows.execute("create table if not exists attempts (number)")
rows.execute("insert into attempts values (?)", [attempt])
print(*(number for number, in rows.execute("select * from attempts")), flush=True)
if attempt == 2:
    rows.close()
os._exit(attempt < 3)
"""


@pytest.mark.ci
@pytest.mark.parametrize("database", ["./db", "data/new/db"])
def test_a_database_does_not_get_its_old_journal_back(ann, database):
    # A new directory gets its watch a moment after it was created.
    script = f'cp -r "$ZG_PREVIOUS_DIR"/. . 2> /dev/null; sleep 0.5; python3 add.py {database}'
    ann.write({"add.py": DATABASE, "data/input": "", "work.sh": script})

    ann.ok(
        "for n in 1 2 3; do ZG_PREVIOUS_DIR=/none ZG_ATTEMPT=$n sh work.sh; done | tail -1",
        "1 2 3\n",
    )
    ann.ok("rm -rf db* data/new; zg run --retries 2 --retry-wait 0s -- sh work.sh")
    ann.ok("zg logs last", "1 2 3\n")


@pytest.mark.kinds("rootless", ci=["root", "bare"])
@pytest.mark.needs("git")
def test_only_files_that_an_attempt_has_deleted_are_gone(ann):
    attempts = """case $ZG_ATTEMPT in
        1) mkdir todo old swapped; echo 1 > input
           touch todo/a todo/b old/c swapped/a unread $ZG_OUTPUT_DIR/lock;;
        2) cp -r $ZG_PREVIOUS_DIR/todo $ZG_PREVIOUS_DIR/old $ZG_PREVIOUS_DIR/input .
           touch $ZG_OUTPUT_DIR/lock; sleep 0.5
           mv todo/a done; rm -r old input $ZG_OUTPUT_DIR/lock;;
        3) mkdir new; touch new/b log; mv new swapped;;
        4) cd $ZG_PREVIOUS_DIR; find . -type f | sort | xargs; exit;;
    esac
    exit 1"""
    ann.write({"sub/work.sh": attempts, "sub/input": "0\n"})

    ann.ok("git init -q; cd sub; zg run --retries 3 --retry-wait 0s -- sh work.sh")
    ann.ok("zg logs last", "./done ./log ./swapped/b ./todo/b ./unread\n")
    ann.ok("zg get last.0 --attempt 2 ../second")
    ann.ok("ls -A ../second", "done\ntodo\n")
