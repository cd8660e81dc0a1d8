"""The engine's errors and warnings, as PySpark's exceptions and Python's warnings."""

from __future__ import annotations

import warnings
from collections.abc import Collection

from .._program import InvalidJob, NotFound, SheafError
from ._errors import (
    AnalysisError,
    ArrayIndexError,
    DateTimeError,
    NumberFormatError,
    ParseError,
    PythonError,
    SparkArithmeticError,
    SparkError,
    UserRaisedError,
)

DATA_TOPICS = ("table", "other")
"""The topics of the warnings that are not about SQL, most of which the user did not write."""

_ERRORS: dict[str | None, tuple[type[SparkError], str]] = {
    "syntax_error": (ParseError, "PARSE_SYNTAX_ERROR"),
    "unknown_column": (AnalysisError, "UNRESOLVED_COLUMN.WITH_SUGGESTION"),
    "unknown_table": (AnalysisError, "TABLE_OR_VIEW_NOT_FOUND"),
    "arithmetic_error": (SparkArithmeticError, ""),
    "invalid_number": (NumberFormatError, "CAST_INVALID_INPUT"),
    "invalid_datetime": (DateTimeError, "CAST_INVALID_INPUT"),
    "index_out_of_bounds": (ArrayIndexError, "INVALID_ARRAY_INDEX"),
    "raised_by_query": (UserRaisedError, "USER_RAISED_EXCEPTION"),
    "user_code_failed": (PythonError, ""),
}


def convert_error(error: SheafError, suffix: str = "") -> SparkError:
    """Returns the error that Spark has for the engine's code."""
    fallback = AnalysisError if isinstance(error, InvalidJob | NotFound) else SparkError
    kind, condition = _ERRORS.get(error.code, (fallback, error._condition))
    return kind((error.reason or str(error)) + suffix, condition)


class Reporter:
    """Passes each of the engine's warnings on, once in a session."""

    def __init__(self) -> None:
        self._reported: set[str] = set()

    def warn(self, message: str, topic: str = "other", wanted: Collection[str] = DATA_TOPICS) -> None:
        """Reports a warning if its topic is wanted."""
        if topic in wanted and message not in self._reported:
            self._reported.add(message)
            warnings.warn(message, stacklevel=1)
