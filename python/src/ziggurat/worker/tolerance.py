"""Finds `try: os.mkdir(path)` with `except FileExistsError: pass`, and its variants, in a source.

Such code means the same as `exist_ok=True`, and is common in libraries that a user cannot change.
"""

import ast
import functools
import warnings


@functools.lru_cache(maxsize=None)
def lines_that_ignore_errors(source):
    """The lines of a file that only make directories, and go on in the same way if they exist."""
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
        return "suppress(" in ast.unparse(block.items[0])
    if not isinstance(block, ast.Try) or block.orelse or not block.handlers:
        return False

    # A `raise` behind a condition is for other errors.
    body = block.handlers[0].body
    is_raised = any(isinstance(it, ast.Raise) for it in body)
    return not is_raised and all(isinstance(it, (ast.Pass, ast.Raise)) for it in _statements(body))


def _makes_directory(statement):
    is_call = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call)
    return is_call and ast.unparse(statement.value.func).endswith(("mkdir", "makedirs"))


def _statements(body):
    """All statements at any depth, without the conditions around them."""
    nodes = [node for statement in body for node in ast.walk(statement)]
    return [it for it in nodes if isinstance(it, ast.stmt) and not isinstance(it, ast.If)]
