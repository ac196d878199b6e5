"""Finds `try: os.mkdir(path)` with `except FileExistsError: pass`, and its variants, in a source.

Such code means the same as `exist_ok=True`, and is common in libraries that a user cannot change.
"""

import ast
import functools
import re
import warnings

# The classes that catch the error, and the conditions that distinguish it from other errors.
_CATCHES = re.compile(r"\b(FileExistsError|(OS|IO|Environment)Error|os\.error|(Base)?Exception)\b")
_TELLS_APART = re.compile(r"errno|EEXIST|isdir|is_dir")


@functools.lru_cache(maxsize=None)
def lines_that_ignore_errors(source):
    """The lines of a file that only make directories, and behave the same if they exist."""
    try:
        with open(source, "rb") as file, warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(file.read())
    except (OSError, SyntaxError, ValueError):
        return set()

    lines = set()
    for block in ast.walk(tree):
        if _ignores_errors(block) and all(map(_makes_directory, _statements(block.body))):
            lines.update(range(block.body[0].lineno, block.body[-1].end_lineno + 1))
    return lines


def _ignores_errors(block):
    if isinstance(block, ast.With):
        manager = ast.unparse(block.items[0])
        return "suppress(" in manager and _CATCHES.search(manager)
    if not isinstance(block, ast.Try) or block.orelse:
        return False

    for handler in block.handlers:
        if handler.type is None or _CATCHES.search(ast.unparse(handler.type)):
            return all(map(_lets_directory_exist, handler.body))
    return False


def _lets_directory_exist(statement):
    """True for `pass`, and for a `raise` of other errors, but not for `if not force: raise`."""
    if not isinstance(statement, ast.If):
        return isinstance(statement, ast.Pass)

    only_raises = all(isinstance(it, (ast.Pass, ast.Raise)) for it in _statements([statement]))
    return only_raises and _TELLS_APART.search(ast.unparse(statement.test))


def _makes_directory(statement):
    is_call = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call)
    return is_call and ast.unparse(statement.value.func).endswith(("mkdir", "makedirs"))


def _statements(body):
    """All statements at any depth, without the conditions around them."""
    nodes = [node for statement in body for node in ast.walk(statement)]
    return [it for it in nodes if isinstance(it, ast.stmt) and not isinstance(it, ast.If)]
