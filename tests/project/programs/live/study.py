"""Calls share Optuna's database, a lock, a log, and the cache of a scikit-learn pipeline."""

import os
import time
from concurrent.futures import ProcessPoolExecutor as Executor

import filelock
import optuna
from sklearn.datasets import load_iris
from sklearn.decomposition import PCA
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline

STORAGE = "sqlite:///study.db"


def score(trial):
    with filelock.FileLock("download.lock"):
        if not os.path.exists("download"):
            time.sleep(1)
            with open("download", "a") as file:
                file.write("once")

    model = LogisticRegression(C=trial.suggest_float("c", 0.1, 10))
    pipeline = make_pipeline(PCA(2), model, memory="cache")
    data = load_iris(return_X_y=True)
    with open("trials.csv", "a") as log:
        log.write(f"{trial.number}\n")
    return pipeline.fit(*data).score(*data)


def optimize(_):
    optuna.load_study(study_name="iris", storage=STORAGE).optimize(score, n_trials=5)


if __name__ == "__main__":
    study = optuna.create_study(study_name="iris", storage=STORAGE)
    with Executor(4) as executor:
        list(executor.map(optimize, range(8)))

    numbers = sorted(it.number for it in study.trials if it.value > 0.8)
    logged = sorted(map(int, open("trials.csv")))
    print("result:", len(numbers), numbers == logged, open("download").read())
