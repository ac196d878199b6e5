"""The script of this program, which a worker imports if it can, like a process that
`multiprocessing` spawns.

That repeats what the script sets up outside its functions, such as logging. Functions and the
global variables that they use are still sent by value, so a worker also sees what the script has
changed since, as a forked process does.
"""

from __future__ import annotations

import ast
import sys
import threading
from typing import Any

from cloudpickle import cloudpickle


def is_importable() -> bool:
    """True if the program has its own script, and is now inside `if __name__ == "__main__"`."""
    main = vars(sys.modules["__main__"])
    path = main.get("__file__")
    line = None
    frame = sys._current_frames().get(threading.main_thread().ident)
    while frame is not None:
        if frame.f_globals is main and frame.f_code.co_name == "<module>":
            line = frame.f_lineno
        frame = frame.f_back

    libraries = tuple(
        f"{prefix}/{name}/"
        for prefix in (sys.prefix, sys.base_prefix)
        for name in ("bin", "lib", "lib64")
    )
    if not path or line is None or path.startswith(libraries):
        return False

    try:
        with open(path, "rb") as file:
            statements = ast.parse(file.read()).body
    except (OSError, SyntaxError, ValueError):
        return False
    guards = [
        it
        for it in statements
        if isinstance(it, ast.If) and ast.unparse(it.test) == "__name__ == '__main__'"
    ]
    return any(guard.lineno <= line <= guard.end_lineno for guard in guards)


def describe() -> dict[str, Any]:
    """The data that a worker needs to make its `__main__` resemble ours."""
    main = vars(sys.modules["__main__"])
    own = {
        name: value
        for name, value in list(main.items())
        if isinstance(value, type) and value.__module__ == "__main__"
    }
    # With these ids, a class that is sent by value updates the one that the import has made,
    # instead of duplicating it.
    classes = {
        name: cloudpickle._get_or_create_tracker_id(value)
        for name, value in own.items()
        if value.__qualname__ == name
    }
    return {
        "script": main.get("__file__"),
        "package": main.get("__package__"),
        "argv": [*map(str, sys.argv)],
        "classes": classes,
    }
