"""A grid search on the cluster and here. Like the examples of scikit-learn, it has no main guard."""

import sys

import numpy
import pytasks
from sklearn.base import BaseEstimator, TransformerMixin
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV, KFold
from sklearn.pipeline import make_pipeline
from sklearn.svm import SVC

BRIGHTEST = 16.0


class Scale(TransformerMixin, BaseEstimator):
    def fit(self, X, y=None):
        return self

    def transform(self, X):
        return X / BRIGHTEST


class Search(GridSearchCV):
    def _run_search(self, evaluate):
        """The test may be slow to kill the leader, so the last candidates wait for that."""
        candidates = [{"svc__C": C, "svc__gamma": gamma} for C in (0.3, 1, 3, 10) for gamma in (0.01, 0.1, 0.3)]
        evaluate(candidates[:-2])
        sys.stdin.read()
        evaluate(candidates[-2:])


X, y = load_digits(return_X_y=True)
X, y = X[:900], y[:900]
remote, local = [Search(make_pipeline(Scale(), SVC()), {}, cv=KFold(3)) for _ in range(2)]
with pytasks.joblib_backend(tags=["search"]):
    remote.fit(X, y)
local.fit(X, y)

for name in "split0_test_score", "split1_test_score", "split2_test_score", "rank_test_score":
    numpy.testing.assert_array_equal(remote.cv_results_[name], local.cv_results_[name])
assert remote.best_params_ == local.best_params_
print("the results are equal")
