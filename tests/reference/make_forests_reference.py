"""What scikit-learn's trees say of small tables, beside which forests here are held.

    pip install numpy scikit-learn==1.9.1
    python tests/reference/make_forests_reference.py > tests/reference/forests.json

The tables are made again, number for number, by `crates/learn/tests/forests_golden.rs`.
"""

import json

import numpy as np
import sklearn
from sklearn.ensemble import ExtraTreesClassifier
from sklearn.tree import DecisionTreeClassifier

# Which trees many seeds give is chance; their mean is not.
MANY = 1_000


def one_tree():
    """Shares of five classes by a tree that is the same in whatever order features are looked at."""
    row = np.arange(90)
    x = np.column_stack([row * 37 % 97, row * 53 % 101, row * 71 % 89]).astype(float)
    y = (x[:, 0] // 33 + 2 * (x[:, 1] > 40 + x[:, 2] // 4)).astype(int)
    shares = [DecisionTreeClassifier(max_depth=2, random_state=seed).fit(x, y).predict_proba(x) for seed in range(10)]
    assert all((own == shares[0]).all() for own in shares), "some splits are equally good"
    return shares[0].tolist()


def missing(target):
    """Returns the probability of the last class for a 0, a 1 and a missing value.

    The trees have one split and are grown on ten 0s, ten 1s and five missing values.
    """
    x = np.array([0.0] * 10 + [1.0] * 10 + [np.nan] * 5)[:, None]
    forest = ExtraTreesClassifier(MANY, max_depth=1, random_state=0).fit(x, target)
    return forest.predict_proba(x[[0, 10, 20]])[:, -1].tolist()


def constant():
    """Shares of the second class, by rows, where one column of sixteen says it and the others say nothing."""
    x = np.zeros((40, 16))
    x[:, 5] = np.arange(40) % 2
    return ExtraTreesClassifier(50, random_state=0).fit(x, np.arange(40) % 2).predict_proba(x)[:, 1].tolist()


def powers():
    """Returns the forest's training accuracy on 60 numbers that double every second row.

    The rows cycle through three classes. Random thresholds separate a few rows from many.
    """
    x = 2.0 ** (np.arange(60) // 2) * np.where(np.arange(60) % 2 == 0, 1.0, 1.5)
    x, y = x[:, None], np.arange(60) % 3
    return ExtraTreesClassifier(20, random_state=0).fit(x, y).score(x, y)


print(
    json.dumps(
        {
            "scikit-learn": sklearn.__version__,
            "one_tree": one_tree(),
            "missing_two": missing([0] * 10 + [1] * 15),
            "missing_three": missing([0] * 10 + [1] * 10 + [2] * 5),
            "constant": constant(),
            "powers": powers(),
        }
    )
)
