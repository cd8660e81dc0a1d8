"""The library behind `tests/run_python.py`, `deploy/check_release.py` and `.ci/rotating_tests.py`.

| Module | Purpose |
|---|---|
| `modules`, `discovery` | The environment and tier of each Python module, and its cases |
| `python_tests`, `rust_tests`, `cleanup` | Run tests, and end the processes that they leave behind |
| `sources`, `results` | The files that a test depends on, and the results that are keyed by them |
| `durations`, `parts` | Recorded durations, and parts of equal duration |
| `options` | The command line options that select and run tests |

It needs only the standard library. See docs/decisions/0073-test-runner.md.
"""

import os
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET_DIRECTORY = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
# The name of a Python case starts with that of its module, and no Rust test has such a name.
PYTHON_PREFIX = "test_"


@dataclass(frozen=True)
class Test:
    """A Python case or a Rust test."""

    # `test_mlflow.Class.test_case`, or `package/binary module::test`.
    name: str
    # The Python module, the Rust test binary, or the module of the end-to-end binary.
    suite: str
    # The file or directory of the suite's code, relative to the repository root.
    path: str
    is_full_tier: bool

    @property
    def is_python(self) -> bool:
        """Whether this is a Python case."""
        return self.name.startswith(PYTHON_PREFIX)
