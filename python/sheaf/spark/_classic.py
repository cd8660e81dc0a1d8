"""The parts of classic PySpark that old scripts use for their setup, and that Spark Connect lacks."""

from __future__ import annotations

import importlib.abc
import os
import sys
import types
from collections.abc import Iterable
from typing import Any, NoReturn

import pyspark
import pyspark.sql.context
from pyspark.sql import SparkSession
from pyspark.sql.connect.context import SQLContext as ConnectSQLContext
from pyspark.sql.connect.dataframe import DataFrame
from pyspark.sql.connect.session import SparkSession as ConnectSession

from ._rdd import RDD, reject


def _get_session() -> Any:
    return SparkSession.builder.getOrCreate()


class SparkContext:
    """Stands in for `pyspark.SparkContext`. The master is ignored."""

    _active_spark_context = None
    _jvm = None
    master = "sheaf"
    version = pyspark.__version__
    defaultParallelism = 1

    def __init__(self, master: str | None = None, appName: str | None = None, *, conf: Any = None) -> None:
        for key, value in [*(conf.getAll() if conf else []), *([("spark.app.name", appName)] if appName else [])]:
            _get_session().conf.set(key, value)

    def __getattr__(self, name: str) -> NoReturn:
        reject(f"SparkContext.{name}")

    def __enter__(self) -> SparkContext:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @classmethod
    def getOrCreate(cls, conf: Any = None) -> SparkContext:
        return cls(conf=conf)

    @property
    def appName(self) -> str:
        return str(_get_session().conf.get("spark.app.name"))

    def getConf(self) -> pyspark.SparkConf:
        return pyspark.SparkConf().setAll(list(_get_session().conf.getAll.items()))

    def setLogLevel(self, logLevel: str) -> None:
        """Has no effect, because there is no JVM that logs."""

    def setCheckpointDir(self, dirName: str) -> None:
        """Has no effect. Checkpoints are stored like cached frames."""

    def stop(self) -> None:
        _get_session().stop()

    def addPyFile(self, path: str) -> None:
        _get_session().addArtifacts(path, pyfile=True)
        sys.path.insert(1, os.path.abspath(os.path.dirname(path) if path.endswith(".py") else path))

    def broadcast(self, value: Any) -> Any:
        """Returns a holder that is pickled with the UDFs that use it, so it must not have a class of Sheaf."""
        return types.SimpleNamespace(
            value=value, unpersist=lambda blocking=False: None, destroy=lambda blocking=False: None
        )

    def parallelize(self, c: Iterable[Any], numSlices: int | None = None) -> RDD:
        items = c if isinstance(c, range) else list(c)
        return RDD(lambda: items)

    def emptyRDD(self) -> RDD:
        return RDD(list)

    def textFile(self, name: str, minPartitions: int | None = None) -> RDD:
        return RDD.from_frame(_get_session().read.text(name.split(","))).map(lambda row: row[0])


class SQLContext(ConnectSQLContext):
    """Stands in for `pyspark.sql.SQLContext`, which takes a `SparkContext`."""

    def __init__(self, sparkContext: Any = None, sparkSession: Any = None) -> None:
        super().__init__(sparkSession or _get_session())


class _MllibFinder(importlib.abc.MetaPathFinder):
    """Rejects the RDD-based library, whose imports would otherwise fail with an unrelated message."""

    def find_spec(self, fullname: str, path: Any = None, target: Any = None) -> None:
        if fullname.startswith("pyspark.mllib.") and fullname != "pyspark.mllib.linalg":
            raise ImportError(f"Sheaf does not support {fullname}, which needs a JVM; use pyspark.ml")


def install_classic_api() -> None:
    """Patches PySpark in this process."""
    create = ConnectSession.createDataFrame

    def create_from_rdd(self: ConnectSession, data: Any, *args: Any, **kwargs: Any) -> Any:
        return create(self, data.collect() if isinstance(data, RDD) else data, *args, **kwargs)

    for name in ("context", "rdd"):
        setattr(pyspark, name, types.ModuleType(f"pyspark.{name}"))
        sys.modules[f"pyspark.{name}"] = getattr(pyspark, name)
    patches: list[tuple[Any, dict[str, Any]]] = [
        (pyspark, {"SparkContext": SparkContext, "RDD": RDD, "SQLContext": SQLContext}),
        (sys.modules["pyspark.context"], {"SparkContext": SparkContext, "SparkConf": pyspark.SparkConf}),
        (sys.modules["pyspark.rdd"], {"RDD": RDD}),
        (pyspark.sql, {"SQLContext": SQLContext}),
        (pyspark.sql.context, {"SQLContext": SQLContext}),
        # The check rejects a master beside a Connect server, which ignores it anyway.
        (SparkSession.Builder, {"_validate_startup_urls": lambda _: None}),
        (SparkSession, {"__new__": lambda *_, **__: _get_session()}),
        (ConnectSession, {"sparkContext": SparkContext(), "createDataFrame": create_from_rdd}),
        (DataFrame, {"rdd": property(RDD.from_frame)}),
        # Calls are pruned, probed and retried, so side effects would not happen exactly once.
        (DataFrame, dict.fromkeys(["foreach", "foreachPartition"], lambda *_: reject("foreach and foreachPartition"))),
    ]
    for target, attributes in patches:
        for name, value in attributes.items():
            setattr(target, name, value)
    pyspark.__all__[:] = [name for name in pyspark.__all__ if hasattr(pyspark, name)]
    sys.meta_path.insert(0, _MllibFinder())
