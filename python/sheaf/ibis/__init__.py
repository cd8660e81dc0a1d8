"""An Ibis backend that runs expressions on Sheaf. It needs `sheaf-ml[ibis]`."""

from __future__ import annotations

import importlib.util

from .._cluster import Cluster

if not all(map(importlib.util.find_spec, ("ibis", "pandas", "pyarrow_hotfix"))):
    raise ImportError("sheaf.ibis needs the extra sheaf-ml[ibis]")

from ._backend import Backend

__all__ = ["Backend", "connect"]


def connect(on: Cluster | None = None) -> Backend:
    """Returns an Ibis connection whose expressions run on Sheaf. `ibis.sheaf.connect` does the same.

    Parameters
    ----------
    on
        The cluster to run on. The default is the one of `set_default_cluster`, or else the local cluster.
    """
    backend: Backend = Backend().connect(on)
    return backend
