"""What pandas, numpy and scipy say of some columns, beside which the profile of training rows is held.

    pip install pandas==3.1.2 scipy==1.17.1
    python tests/reference/make_profile_reference.py > tests/reference/profile.json

The columns are made again, number for number, by `crates/learn/tests/profile_golden.rs`.
"""

import json

import numpy as np
import pandas as pd
import scipy.stats
from lcg import Lcg

ROWS = 3_000
PROBABILITIES = [0.01, *(i / 20 for i in range(1, 20)), 0.99]
TEXTS = ["grocery", "travel", "fuel", "Zürich", ""]


def columns():
    random = Lcg(23)
    amount, small, category = [], [], []
    for _ in range(ROWS):
        kind, size = random.below(20), random.below(2_000_001) / 7 - 1e5
        amount.append([np.nan, np.inf, 0.0, size * 1e3][kind] if kind < 4 else size)
        small.append(random.below(9) - 4.0)
        which = random.below(30)
        category.append(TEXTS[which % 5] if which < 28 else None)
    return {"amount": pd.Series(amount), "small": pd.Series(small), "category": pd.Series(category, dtype="object")}


def described(column):
    """Shares of finite values; of equally frequent ones the smaller first."""
    is_number = column.dtype != "object"
    known = column.dropna()
    known = known[np.isfinite(known)] if is_number else known
    counts = known.value_counts()
    top = sorted(counts.items(), key=lambda pair: (-pair[1], pair[0] if is_number else pair[0].encode()))
    out = {
        "missing": int(column.isna().sum()),
        "distinct": int(known.nunique()),
        "top": [[v, int(n)] for v, n in top[:9] if n > 1],
    }
    if is_number:
        out |= {
            "infinite": int(np.isinf(column).sum()),
            "zeros": int((column == 0).sum()),
            "min": known.min(),
            "max": known.max(),
            "mean": known.mean(),
            "variance": known.var(ddof=0),
            "skewness": float(scipy.stats.skew(known)),
            "kurtosis": float(scipy.stats.kurtosis(known)),
            "quantiles": np.quantile(known, PROBABILITIES).tolist(),
        }
    return out


print(json.dumps({name: described(column) for name, column in columns().items()}, ensure_ascii=False, default=float))
