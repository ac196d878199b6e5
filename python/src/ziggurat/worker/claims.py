"""Determines which new paths are *claims*: their call may rely on being the only one to create
them.

`mkdir`, `rename` and `open(path, "x")` are the usual locks. But calls do not see each other's
files, so all of them succeed, and the client has to refuse the later claims.

Every new empty file is a claim. So is a new directory, unless the code that has made it allows that
it exists. If that is unknown, it is a claim only while it is empty, because most programs share a
directory for their results.
"""

import functools
import os
import stat
import sys

# The modules that call `os.mkdir` for the program.
_LIBRARY = ("os", "pathlib", "pathlib._local")
# The functions with which a program looks for a directory before it creates it.
_CHECKS = {"exists", "lexists", "isdir", "is_dir"}


class ClaimFinder:
    def __init__(self):
        # Whether a new directory is a claim, by its path, as far as that is known.
        self._by_path = {}
        # The same by identity, because a directory has several paths.
        self._by_identity = {}

        _Observed.install("mkdir", self._on_mkdir)
        _Observed.install("rename", self._on_rename)
        _Observed.install("replace", self._on_rename)

    def _on_mkdir(self, caller, path, mode=None, dir_fd=None):
        is_claim = _is_claimed_by(caller)
        if is_claim is not None and dir_fd is None:
            self._by_path[os.path.abspath(path)] = is_claim

    def _on_rename(self, _caller, src, dst, src_dir_fd=None, dst_dir_fd=None):
        if dst_dir_fd is None and os.path.isdir(dst):
            self._by_path[os.path.abspath(dst)] = True

    def forget(self):
        self._by_path.clear()
        self._by_identity.clear()

    def is_claim(self, path, state, is_among_settings):
        """`is_among_settings`: the path is where libraries make their directories in the home."""
        if not state.is_directory:
            return stat.S_ISREG(state.mode) and not state.size

        # On an overlay, the identity of a directory holds only while the kernel has it cached.
        while self._by_path:
            made, is_claim = self._by_path.popitem()
            self._by_identity[_identity(made)] = is_claim

        is_claim = self._by_identity.get(_identity(path))
        if is_claim is not None:
            return is_claim
        has_content = os.access(path, os.R_OK) and os.listdir(path)
        return not has_content and not is_among_settings


class _Observed:
    """Replaces a function of `os`, and reports each success with the caller's frame.

    An audit hook would need no such trick, but makes `copy.deepcopy` much slower. This is not a
    function, because as an attribute of a class, that would become a method.
    """

    @classmethod
    def install(cls, name, report):
        observed = functools.update_wrapper(cls(), getattr(os, name))
        observed.__module__ = "os"
        observed.report = report

        setattr(os, name, observed)
        os.supports_dir_fd.add(observed)
        # Until Python 3.10, `pathlib` keeps the functions that it has found.
        if accessor := getattr(sys.modules.get("pathlib"), "_NormalAccessor", None):
            setattr(accessor, name, observed)

    def __call__(self, *positional, **named):
        self.__wrapped__(*positional, **named)
        self.report(sys._getframe().f_back, *positional, **named)

    def __reduce__(self):
        return self.__name__


def _identity(path):
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino


def _is_claimed_by(frame):
    """False if the caller of `mkdir` lets the directory exist, and `None` if it may."""
    makedirs_count = 0
    while frame and frame.f_globals.get("__name__") in _LIBRARY:
        # `makedirs` calls itself for the parents, which may always exist.
        makedirs_count += frame.f_code.co_name == "makedirs"
        if frame.f_locals.get("exist_ok") or makedirs_count > 1:
            return False
        frame = frame.f_back

    if frame is None:
        return True

    # It imports `ast`, which most processes do not need.
    from .tolerance import lines_that_ignore_errors

    if frame.f_lineno in lines_that_ignore_errors(frame.f_code.co_filename):
        return False

    # The check may be in the function that calls a small wrapper of `mkdir`.
    names = {name for it in (frame, frame.f_back) if it for name in it.f_code.co_names}
    return None if names & _CHECKS and "FileExistsError" not in names else True
