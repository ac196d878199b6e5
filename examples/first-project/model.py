"""Fits a line to points, by stochastic gradient descent."""

import random


def fit(points, rate, seed):
    """Returns the slope, the intercept and the mean squared error."""
    slope, intercept = 0.0, 0.0
    chance = random.Random(seed)
    for _ in range(1000):
        x, y = chance.choice(points)
        error = slope * x + intercept - y
        slope -= rate * error * x
        intercept -= rate * error
    return slope, intercept, sum((slope * x + intercept - y) ** 2 for x, y in points) / len(points)


def draw(points, slope, intercept, path):
    """Draws the points and the line as an SVG picture of 120 by 80 pixels."""
    right = max(x for x, _ in points)
    top = max(y for _, y in points)

    def place(x, y):
        return round(8 + 104 * x / right, 1), round(72 - 64 * y / top, 1)

    line = [*place(0, intercept), *place(right, slope * right + intercept)]
    shapes = ['<path d="M{} {}L{} {}" stroke="#cb8709" stroke-width="4"/>'.format(*line)]
    for point in points:
        shapes.append('<circle cx="{}" cy="{}" r="5" fill="#2b55b5"/>'.format(*place(*point)))

    with open(path, "w") as file:
        file.write('<svg xmlns="http://www.w3.org/2000/svg" width="120" height="80">')
        file.write("".join(shapes) + "</svg>\n")
