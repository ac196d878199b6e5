"""Fits a line to the points of a CSV file, prints the error, and saves the line."""

import argparse
import csv
import json
import os
import sys

from model import draw, fit

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("data", nargs="?", default="data/north.csv")
parser.add_argument("--lr", type=float, default=0.01, help="learning rate")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--out", default="line.json")
parser.add_argument("--plot", help="also draw the points and the line into this SVG file")
options = parser.parse_args()

if not os.path.exists(options.data):
    sys.exit(f"no such file: {options.data}")

with open(options.data) as file:
    points = [(float(row["x"]), float(row["y"])) for row in csv.DictReader(file)]
slope, intercept, loss = fit(points, options.lr, options.seed)
with open(options.out, "w") as file:
    json.dump({"slope": slope, "intercept": intercept}, file)
if options.plot:
    draw(points, slope, intercept, options.plot)

# A last line in JSON becomes columns of `zg table`.
print(json.dumps({"loss": round(loss, 4)}))
