"""Tail probabilities of test statistics, from the continued fractions of the incomplete beta and gamma functions."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable

import numpy as np


def _continued_fraction(first: float, term: Callable[[int], tuple[float, float]]) -> float:
    """Evaluates `first + a1 / (b1 + a2 / (b2 + …))` by Lentz's method. `term(n)` returns `(an, bn)`."""
    value = numerator = first
    denominator = 0.0
    for a, b in map(term, itertools.count(1)):
        numerator = (b + a / numerator) or 1e-300
        denominator = 1 / ((b + a * denominator) or 1e-300)
        value *= numerator * denominator
        if not abs(numerator * denominator - 1) > 1e-15:
            break
    return value


def _incomplete_beta(a: float, b: float, x: float) -> float:
    def term(n: int) -> tuple[float, float]:
        m = n // 2
        return (-(a + m) * (a + b + m) if n % 2 else m * (b - m)) * x / ((a + n - 1) * (a + n)), 1.0

    if x == 0:
        return 0.0
    if x > (a + 1) / (a + b + 2) + 1e-15:
        return 1 - _incomplete_beta(b, a, 1 - x)
    log_factor = math.lgamma(a + b) - math.lgamma(a) - math.lgamma(b) + a * math.log(x) + b * math.log1p(-x)
    return math.exp(log_factor) / a / _continued_fraction(1.0, term)


def f_tail(statistic: float, first: float, second: float) -> float:
    """Returns the p-value of an F statistic. The square of a t statistic is one with `first` equal to 1."""
    if min(first, second) <= 0:
        return math.nan
    return _incomplete_beta(second / 2, first / 2, second / (second + first * max(float(statistic), 0)))


def chi_squared_tail(statistic: float, degrees: int) -> float:
    """Returns the p-value of a chi-squared statistic."""
    a, x = degrees / 2, statistic / 2
    if x <= 0 or degrees == 0:
        return 1.0
    factor = math.exp(a * math.log(x) - x - math.lgamma(a))
    if x > a + 1:
        return factor / _continued_fraction(x + 1 - a, lambda n: (n * (a - n), x + 1 - a + 2 * n))
    series = np.cumprod(x / (a + np.arange(1, 100 + 10 * math.isqrt(degrees))))
    return 1 - factor * (1 + math.fsum(series)) / a
