"""The Python API of Sheaf, a distributed system for data processing and model training.

The package runs the same jobs as the `sheaf` command and trains bit-for-bit identical models.

Examples
--------
>>> import sheaf
>>> model = sheaf.train(frame, target="churned")
>>> job = sheaf.Job("churn.yaml")
>>> job.prepared(limit=1000).to_pandas()
>>> run = job.run({"train.trees": 500})
>>> run.metrics.test.auc
>>> run.model.predict(frame, explain=3)
"""

from importlib import metadata

from . import checks as checks
from . import learners as learners
from . import sections as sections
from . import steps as steps
from ._cluster import Cluster, cluster, set_default_cluster
from ._display import register_arrow_formatter
from ._job import Job, Plan, Run
from ._model import Model, model, models
from ._others import Comparison, compare, import_model
from ._program import (
    Broken,
    Cancelled,
    CheckFailedError,
    Denied,
    InvalidJob,
    NotFound,
    SheafError,
    Unreachable,
    program,
)
from ._questions import Profile, profile, sql
from ._script import commit_checkpoint, dataset
from ._train import TrainedModel, starter_job, train

try:
    __version__ = metadata.version("sheaf-ml")
except metadata.PackageNotFoundError:  # The package is imported from a source checkout.
    __version__ = "0"

register_arrow_formatter()

__all__ = [
    "Broken",
    "Cancelled",
    "CheckFailedError",
    "Cluster",
    "Comparison",
    "Denied",
    "InvalidJob",
    "Job",
    "Model",
    "NotFound",
    "Plan",
    "Profile",
    "Run",
    "SheafError",
    "TrainedModel",
    "Unreachable",
    "cluster",
    "commit_checkpoint",
    "compare",
    "dataset",
    "import_model",
    "model",
    "models",
    "profile",
    "program",
    "set_default_cluster",
    "sql",
    "starter_job",
    "train",
]
