"""The comparisons that cannot hold on a worker without a sandbox, and what must happen instead.

A listed command still runs, and the test continues after it. All others are checked as on any
worker.
"""

import re

from lab import Person

# The directory in which such a worker runs a program.
WORKERS_PATH = re.compile(r"/\S+/slot/\d+-\w+/zg/work")

# For each test, the commands that print the path of the project directory. They must equal a local
# run apart from that path, and `zg run` must print its note.
PRINT_THEIR_PATH = {
    "test_an_r_script_with_a_library_of_functions": ["Rscript analyse.R"],
    "test_a_wrapper_script_finds_its_neighbours": ["bin/count.sh"],
    "test_no_command_has_to_name_its_files": ["./w.sh"],
}

# For each test, the commands that need a path which the worker lacks. They must fail, and say why.
MUST_FAIL = {
    # The venv has an editable package outside the project directory.
    "test_a_venv_with_numpy_and_editable_packages": [
        "train.py",
        "f2py",
        "pip list",
        "zg job ls last",
        "python -c",
    ],
    # It lies outside the project directory.
    "test_a_conda_environment": ["python job.py", "pip --version"],
    "test_an_environment_that_a_job_has_built": ["--no-input -- say"],
    "test_each_chunk_gets_the_files_of_its_row": ["*/*.txt | zg", '"$PWD"/clips/1?.avi | zg'],
    "test_a_wrapper_script_finds_its_neighbours": [
        "../tools/run.sh",
        "cat data/x",
        'cat "$PWD/bin/lib.sh"',
        "zg run -- sort",
    ],
}


class PersonWithoutSandbox(Person):
    """Continues the session of `person`, in the test that has this name."""

    def __init__(self, person, test):
        vars(self).update(vars(person))
        self.test = test

    def _is_listed(self, table, line):
        return any(part in line for part in table.get(self.test, []))

    def _expect_refusal(self, line):
        ended = self.run(line)
        assert ended.code != 0 and not ended.output, f"{line}\n{ended}"
        if "zg run" in line:
            assert re.search(r"zg: cannot .* sandbox", ended.error), f"{line}\n{ended}"

    def ok(self, line, expected=None):
        if self._is_listed(MUST_FAIL, line):
            return self._expect_refusal(line)
        return super().ok(line, expected)

    def notes(self, line, *words):
        if self._is_listed(MUST_FAIL, line):
            return self._expect_refusal(line)
        return super().notes(line, *words)

    def fails(self, line, *words):
        if self._is_listed(MUST_FAIL, line):
            return self._expect_refusal(line)
        return super().fails(line, *words)

    def compare(self, command, options="", code=0):
        line = f"zg run --get . {options} -- {command}"
        if self._is_listed(MUST_FAIL, command):
            return self._expect_refusal(line)
        if not self._is_listed(PRINT_THEIR_PATH, command):
            return super().compare(command, options, code)

        local, local_files = self.try_locally(command)
        remote = self.run(line)
        assert remote.code == local.code == code, f"{command}\nlocal: {local}\nremote: {remote}"
        assert self.files() == local_files, command

        lines = WORKERS_PATH.sub(str(self.directory), remote.error).splitlines(keepends=True)
        notes = [text for text in lines if text.startswith("zg: ")]
        assert "".join(text for text in lines if text not in notes) == local.error, command
        assert WORKERS_PATH.sub(str(self.directory), remote.output) == local.output, command
        assert any(re.search(r"worker\d", note) and "sandbox" in note for note in notes), remote
        return local.output
