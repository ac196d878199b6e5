"""A grid search of scikit-learn. The import of our executor selects our backend of joblib."""

from concurrent.futures import ProcessPoolExecutor as Executor

import joblib
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

if __name__ == "__main__":
    backend = "loky"
    if Executor.__module__.startswith("ziggurat"):
        import ziggurat.joblib  # noqa: F401

        backend = "ziggurat"
    with joblib.parallel_config(backend):
        search = GridSearchCV(SVC(), {"C": [0.1, 10], "gamma": [0.001, 0.01]}, cv=2, n_jobs=2).fit(
            *load_digits(return_X_y=True)
        )
    print(search.best_params_, search.cv_results_["mean_test_score"])
