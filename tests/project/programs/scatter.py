"""Writes and removes random files in some directories, and stops at the first error.

Usage: scatter.py SEED CHUNK DIRECTORY...
"""

import random
import sys
from pathlib import Path

seed, chunk, *directories = sys.argv[1:]
chance = random.Random(f"{seed} {chunk}")

for _ in range(chance.randrange(1, 5)):
    name = chance.choice([f"new{chunk}", f"sub/new{chunk}", f"old{chunk}", "common"])
    path = Path(chance.choice(directories), name)
    path.parent.mkdir(parents=True, exist_ok=True)

    if name.startswith("old") and chance.random() < 0.5:
        path.unlink(missing_ok=True)
    else:
        # Equal appends to a new file cannot be told from equal writes.
        is_old = path.exists() and path.read_text().startswith("old")
        with path.open("a" if is_old else "w") as file:
            file.write(chance.choice([chunk, "line"]) + "\n")
