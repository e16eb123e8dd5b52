import pytasks
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

search = GridSearchCV(SVC(), {"C": [0.1, 1, 10, 100], "gamma": [0.0001, 0.001, 0.003, 0.01]}, cv=5)
with pytasks.joblib_backend():
    search.fit(*load_digits(return_X_y=True))
print(search.best_params_)
