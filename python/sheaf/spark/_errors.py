"""Errors that the client raises as PySpark's exceptions."""

from __future__ import annotations


class SparkError(Exception):
    """An error of a request. The client chooses the type of its exception by `java_class`."""

    java_class = "org.apache.spark.SparkException"

    def __init__(self, message: str, condition: str = "") -> None:
        super().__init__(f"[{condition}] {message}" if condition else message)
        self.message = message
        self.condition = condition


class AnalysisError(SparkError):
    """A plan is invalid."""

    java_class = "org.apache.spark.sql.AnalysisException"


class PathExistsError(AnalysisError):
    """An output exists, and may not be changed."""

    def __init__(self, path: object) -> None:
        super().__init__(f"Path {path} already exists. Overwrite it, or choose another path.", "PATH_ALREADY_EXISTS")


class ParseError(SparkError):
    """SQL text or a type is malformed."""

    java_class = "org.apache.spark.sql.catalyst.parser.ParseException"


class IllegalArgumentError(SparkError):
    """A parameter has an invalid value."""

    java_class = "java.lang.IllegalArgumentException"


class SparkArithmeticError(SparkError):
    """A query divides by zero, or a result overflows its type."""

    java_class = "java.lang.ArithmeticException"


class NumberFormatError(SparkError):
    """A string is not a number."""

    java_class = "java.lang.NumberFormatException"


class DateTimeError(SparkError):
    """A string is not a date or a timestamp."""

    java_class = "java.time.DateTimeException"


class ArrayIndexError(SparkError):
    """An array has no element at an index."""

    java_class = "java.lang.ArrayIndexOutOfBoundsException"


class UserRaisedError(SparkError):
    """A query calls `raise_error`, or `assert_true` fails."""

    java_class = "org.apache.spark.SparkRuntimeException"


class PythonError(SparkError):
    """A Python UDF failed."""

    java_class = "org.apache.spark.api.python.PythonException"


class UnsupportedError(SparkError):
    """Sheaf cannot give a feature the meaning that it has in Spark."""

    java_class = "java.lang.UnsupportedOperationException"

    def __init__(self, feature: str, fix: str = "") -> None:
        super().__init__(f"Sheaf does not support {feature}" + (f"; {fix}" if fix else ""))
