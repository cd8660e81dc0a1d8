"""Format versions of the records that this package stores or reads."""

from __future__ import annotations

from typing import Any

from ._program import SheafError

_PICKLE_FORMAT = 1
_PICKLE_KEY = "_format_version"


def check_format(record: str, version: int, supported: int) -> None:
    """Rejects a record from a newer release."""
    if version > supported:
        raise SheafError(
            f"{record} has format version {version}, but this release reads only up to version {supported}; "
            "a newer release wrote it, so upgrade Sheaf"
        )


class VersionedPickle:
    """Adds a format version to an object's pickles. One without it has version 1."""

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {_PICKLE_KEY: _PICKLE_FORMAT}

    def __setstate__(self, state: dict[str, Any]) -> None:
        check_format(f"the pickled {type(self).__name__}", state.get(_PICKLE_KEY, 1), _PICKLE_FORMAT)
        vars(self).update({name: value for name, value in state.items() if name != _PICKLE_KEY})
