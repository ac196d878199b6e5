"""A user with a home, a project folder and a shell."""

import os
import subprocess
from pathlib import Path

# Time limit of one command, in seconds.
TIME_MAX = 180


class Person:
    def __init__(self, home, user, cluster_folder):
        self.home, self.folder, self.user = home, home / "my project", user
        # Commands that come before each line, such as the activation of an environment.
        self.profile = ""
        path = f"{cluster_folder}/bin:/usr/bin:/bin"
        self.variables = {"HOME": str(home), "PATH": path, "LANG": "C.UTF-8", "ZG_CLUSTER": f"{cluster_folder}/cluster"}
        self.folder.mkdir(parents=True)
        self.give(home.parent)

    def give(self, path):
        subprocess.run(["chown", "-hR", f"{self.user}:{self.user}", path], check=True)

    def write(self, files):
        """Writes files of the folder. Scripts become executable."""
        for name, text in files.items():
            path = self.folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755 if text.startswith("#!") else 0o644)
        self.give(self.folder)

    def install(self, *command):
        """Runs an installer as root, whose settings find the package registries."""
        subprocess.run(command, check=True, cwd=self.folder, stdout=subprocess.DEVNULL)
        self.give(self.home)

    def type(self, line):
        """Runs a line in a shell. Returns its exit code, standard output and standard error."""
        options = {"env": self.variables, "cwd": self.folder, "user": self.user, "group": self.user, "extra_groups": []}
        ended = subprocess.run(["bash", "-c", self.profile + line], stdin=subprocess.DEVNULL, capture_output=True, timeout=TIME_MAX, **options)
        return ended.returncode, ended.stdout.decode(errors="replace"), ended.stderr.decode(errors="replace")

    def ok(self, line, expected=None):
        code, output, error = self.type(line)
        assert code == 0 and expected in (None, output), f"{line}\nexit code {code}\n{output}{error}"
        return output

    def fails(self, line, *words):
        code, output, error = self.type(line)
        assert code != 0 and all(word in error for word in words), f"{line}\nexit code {code}\n{output}{error}"

    def notes(self, line, *words):
        code, output, error = self.type(line)
        assert code == 0 and all(word in error for word in words), f"{line}\nexit code {code}\n{output}{error}"
        return output

    def files(self):
        """The content and mode of each file of the folder, without Python's caches."""
        found = {}
        for directory, names, files in os.walk(self.folder):
            names[:] = [name for name in names if name != "__pycache__" and not Path(directory, name, "pyvenv.cfg").exists()]
            for path in (Path(directory, name) for name in files + names):
                content = os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
                found[str(path.relative_to(self.folder))] = (content, path.lstat().st_mode)
        return found

    def compare(self, command, options="", code=0):
        """Runs a command locally in a copy of the folder, and then through zg. Both must do the same."""
        self.ok(f"cd .. && mv '{self.folder}' original && cp -a original '{self.folder}'")
        local = (*self.type(command), self.files())
        self.ok(f"cd .. && rm -rf '{self.folder}' && mv original '{self.folder}'")
        remote = (*self.type(f"zg -q run --get . {options} -- {command}"), self.files())
        assert local[0] == code, f"{command}: {local[:3]}"
        assert local[:3] == remote[:3], f"{command}\nlocal:  {local[:3]}\nremote: {remote[:3]}"
        different = [name for name in {*local[3], *remote[3]} if local[3].get(name) != remote[3].get(name)]
        assert not different, f"{command}: these files differ: {different}"
        return local[1]
