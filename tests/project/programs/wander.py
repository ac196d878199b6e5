"""Lists, reads, writes and renames random entries below some directories, and ignores all errors.

Usage: wander.py SEED DIRECTORY...
"""

import os
import random
import shutil
import sys

chance = random.Random(sys.argv[1])


def pick():
    """A path that may not exist, found by a random descent."""
    path = chance.choice(sys.argv[2:])
    while True:
        try:
            names = sorted(set(os.listdir(path)) - {"ballast", ".zgignore"})
        except OSError:
            names = []
        path = os.path.join(path, chance.choice([*names, *names, chance.choice("abcd")]))
        if not os.path.isdir(path) or chance.random() < 0.3:
            return path


def write(path, mode):
    with open(path, mode) as file:
        file.write(f"{chance.random()}\n")


def read(path):
    with open(path) as file:
        return file.read()


def move(path):
    # Between two paths of one directory tree, `shutil.move` hides whether the kernel can rename.
    target = pick()
    if os.path.lexists(target) and (os.path.isdir(target) or os.path.isdir(path)):
        return "taken"
    if os.path.islink(path) or os.path.realpath(target).startswith(os.path.realpath(path)):
        return "skipped"
    return os.path.isdir(os.path.dirname(target)) and shutil.move(path, target)


ACTIONS = {
    "read": read,
    "size": lambda path: os.path.isfile(path) and os.path.getsize(path),
    "list": lambda path: sorted(os.listdir(path)),
    "write": lambda path: write(path, "w"),
    "append": lambda path: write(path, "a"),
    "remove": os.remove,
    "clear": shutil.rmtree,
    "mkdir": os.mkdir,
    "move": move,
}

for _ in range(chance.randrange(3, 25)):
    name = chance.choice([*ACTIONS, "read", "read"])
    path = pick()
    try:
        print(name, path, ACTIONS[name](path))
    except OSError as error:
        print(name, path, "fails with", error.errno)
