"""Runs commands in a copy of examples/first-project, and draws them with their output as a
terminal.

usage: terminal.py PROGRAMS CLUSTER PICTURE.svg
"""

import html
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

COMMANDS = [
    "ls",
    "zg run --param lr=0.1,0.01,0.001 --label --keep-order -- python3 train.py --lr {lr}",
    "zg run -q --each-file 'data/*.csv' --get lines --merge "
    "-- python3 train.py {file} --out {file.stem}.json",
    "ls lines",
]
MARGIN, LINE_HEIGHT, CHARACTER_WIDTH = 16, 20, 8.5

programs, cluster, picture = sys.argv[1:]
lines = []
with tempfile.TemporaryDirectory(dir="/tmp") as home:
    folder = shutil.copytree(
        "examples/first-project", f"{home}/project", ignore=shutil.ignore_patterns("__pycache__")
    )
    variables = {"PATH": f"{programs}:/usr/bin:/bin", "HOME": home, "ZG_CLUSTER": cluster}
    for command in COMMANDS:
        printed = subprocess.run(
            ["sh", "-c", command],
            cwd=folder,
            env=variables,
            check=True,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ).stdout
        # On a terminal, ls prints columns.
        printed = ["  ".join(printed.split())] if command.startswith("ls") else printed.splitlines()
        lines.append((f"$ {command}", "#ffffff"))
        lines += [(line, "#8b949e" if line.startswith("zg:") else "#7ee787") for line in printed]

width = round(2 * MARGIN + CHARACTER_WIDTH * max(len(text) for text, _ in lines))
height = 2 * MARGIN + LINE_HEIGHT * len(lines)
rows = "".join(
    f'<text x="{MARGIN}" y="{MARGIN + 15 + LINE_HEIGHT * number}" fill="{color}" '
    f'xml:space="preserve">{html.escape(text)}</text>\n'
    for number, (text, color) in enumerate(lines)
)
Path(picture).write_text(
    f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" '
    'font-family="monospace" font-size="14">\n'
    f'<rect width="{width}" height="{height}" rx="8" fill="#0d1117"/>\n{rows}</svg>\n'
)
