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
