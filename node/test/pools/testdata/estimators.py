"""Each estimator of scikit-learn that has n_jobs gives what it gives with joblib's own workers, or a warning."""

import contextlib
import inspect
import sys
import warnings

import numpy
import pytasks
import scipy.sparse
import sklearn
from sklearn.base import is_regressor
from sklearn.datasets import make_classification
from sklearn.decomposition import PCA
from sklearn.experimental import enable_halving_search_cv, enable_iterative_imputer  # noqa: F401
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.preprocessing import StandardScaler
from sklearn.tree import DecisionTreeClassifier, DecisionTreeRegressor
from sklearn.utils import all_estimators

X, CLASSES = make_classification(60, 6, n_informative=4, n_redundant=0, n_classes=3, random_state=0)
X = X - X.min()
NUMBERS = X @ numpy.arange(6.0) + numpy.random.RandomState(0).normal(size=60)
METHODS = ("predict", "predict_proba", "decision_function", "score_samples", "transform", "kneighbors")


def parameters(name, cls):
    """Returns simple parts for meta-estimators, and values that make the work small."""
    if "Regress" in name and "Logistic" not in name:
        parts = [("linear", Ridge()), ("tree", DecisionTreeRegressor(random_state=0))]
    else:
        linear = LogisticRegression(solver="newton-cholesky")  # lbfgs magnifies differences in the last digit
        parts = [("linear", linear), ("tree", DecisionTreeClassifier(random_state=0))]
    steps = [("scale", StandardScaler()), ("pca", PCA(2))]
    required = {
        "estimator": parts[0][1], "estimators": parts, "param_grid": {"C": [0.1, 1]}, "dictionary": X[:4],
        "param_distributions": {"C": [0.1, 1, 10]}, "transformer_list": steps,
        "transformers": [(step, transformer, [0, 1, 2]) for step, transformer in steps],
    }
    small = {
        "random_state": 0, "cv": 2, "n_estimators": 4, "max_iter": 250 if name == "TSNE" else 5, "n_init": 2,
        "max_subpopulation": 50, "radius": 5.0, "Cs": 2, "n_features_to_select": 2, "perplexity": 5,
    }
    if name == "Isomap":
        del small["radius"], small["max_iter"]
    signature = inspect.signature(cls).parameters
    given = {key: required[key] for key, parameter in signature.items() if parameter.default is parameter.empty
             and parameter.kind is not parameter.VAR_KEYWORD}
    return {**given, **{key: value for key, value in small.items() if key in signature}}


def outcome(name, cls, n_jobs):
    """Returns what an estimator has learned and what its methods say, by name."""
    model = cls(**parameters(name, cls), n_jobs=n_jobs)
    y = NUMBERS if is_regressor(model) else CLASSES % 2 if "Threshold" in name else CLASSES
    model.fit(X, numpy.c_[y, y[::-1]] if name.startswith("Multi") else y)
    found = {key: value for key, value in vars(model).items() if key.endswith("_") and "time" not in key}
    found.update({key: value for key, value in found.get("cv_results_", {}).items() if key.endswith("score")})
    found.update({method: getattr(model, method)(X) for method in METHODS if hasattr(model, method)})
    arrays = {key: as_numbers(value) for key, value in found.items()}
    return {key: array for key, array in arrays.items() if array is not None}


def as_numbers(value):
    value = value.toarray() if scipy.sparse.issparse(value) else value
    if isinstance(value, (list, tuple)) and all(isinstance(item, (numpy.ndarray, float, int)) for item in value):
        value = numpy.concatenate([numpy.ravel(item) for item in value] or [[]])
    is_number = isinstance(value, (numpy.ndarray, numpy.number, float, int))
    return numpy.asarray(value, float) if is_number and numpy.asarray(value).dtype.kind in "biuf" else None


def attempt(name, cls, n_jobs, block):
    """Returns the outcome or an exception, and the warnings that are not those of a library's computation."""
    with warnings.catch_warnings(record=True) as caught, block:
        warnings.simplefilter("ignore")
        warnings.simplefilter("always", RuntimeWarning)
        try:
            result = outcome(name, cls, n_jobs)
        except Exception as err:
            result = err
    ours = [one for one in caught if "pytasks" in one.filename or one.filename.endswith("parallel.py")]
    return result, {str(one.message) for one in ours}


def compare(name, cls, n_jobs):
    """Returns a verdict, and the reason for it."""
    want, _ = attempt(name, cls, n_jobs, contextlib.nullcontext())
    if isinstance(want, Exception) or not want:
        return "not run", repr(want)
    got, warned = attempt(name, cls, n_jobs, pytasks.joblib_backend())
    if isinstance(got, Exception):
        return "different", repr(got)
    wrong = [
        key for key in want if key not in got or got[key].shape != want[key].shape
        or not numpy.allclose(got[key], want[key], rtol=1e-6, atol=1e-7, equal_nan=True)
    ]
    if warned:
        return "warned" if wrong else "warned without need", " ".join(warned)
    return "different" if wrong else "equal", " ".join(wrong)


def main():
    counts = dict.fromkeys(["equal", "warned", "warned without need", "different", "not run"], 0)
    estimators = [(name, cls) for name, cls in all_estimators() if "n_jobs" in inspect.signature(cls).parameters]
    for name, cls in estimators:
        for n_jobs in 2, None:
            verdict, why = compare(name, cls, n_jobs)
            counts[verdict] += 1
            if verdict != "equal":
                print("%s(n_jobs=%s): %s: %.300s" % (name, n_jobs, verdict, why))
    print("scikit-learn %s, %d estimators, each with n_jobs=2 and unset:" % (sklearn.__version__, len(estimators)))
    print(", ".join("%d %s" % (count, verdict) for verdict, count in counts.items()))
    sys.exit(not estimators or counts["equal"] + counts["warned"] < 2 * len(estimators))


if __name__ == "__main__":
    main()
