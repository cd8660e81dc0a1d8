"""Checkpoint and output folders of a training script: finds their changes, stores their files, and restores them.

The agent does this with the script's own permissions, so a link cannot make the worker read another file.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from .protocol import UserError

HostCall = Callable[..., list[memoryview]]

_PART_BYTES = 16 << 20
_PARTS_PER_MESSAGE = 4
_MAX_PARTS_PER_MESSAGE = 256
_MAX_FILES = 100_000


class SyncedFolder:
    """One node's checkpoints and output, by their paths in its working directory, as last stored or restored."""

    def __init__(self, root: Path, checkpoints: str, output: str, call_host: HostCall) -> None:
        self._root = root
        self._checkpoints = checkpoints
        self._output = output
        self._call_host = call_host
        self._synced: dict[str, tuple[int, ...]] = {}

    def _walk(self) -> Iterator[tuple[str, Path]]:
        def fail(error: OSError) -> None:
            raise error

        tops = [self._root / self._checkpoints, self._root / self._output]
        paths = {top for top in tops if top.is_file()}
        for top in filter(Path.is_dir, tops):
            for parent, folders, files in os.walk(top, onerror=fail):
                links = [name for name in folders if Path(parent, name).is_symlink()]
                paths.update(Path(parent, name) for name in files + links)
        for path in sorted(paths):
            name = path.relative_to(self._root).as_posix()
            if path.is_file() and name.encode(errors="ignore").decode() == name:
                yield name, path
            else:
                print(f"{name!r} is not stored: it is no file, or its name is not UTF-8")

    def _scan(self) -> dict[str, tuple[int, ...]]:
        """Returns the version of each file."""
        versions: dict[str, tuple[int, ...]] = {}
        for name, path in self._walk():
            status = path.stat()
            versions[name] = (status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)
            if len(versions) > _MAX_FILES:
                raise UserError(f"the checkpoints and the output have more than {_MAX_FILES} files; use archives")
        return versions

    def restore(self, folder: dict[str, Any], modified: dict[str, int]) -> None:
        """Writes the files of a checkpoint with their times. The oldest go first, which orders `st_ctime` too."""
        files = {name: folder[name] for name in sorted(folder, key=modified.__getitem__)}
        hashes = [part for file in files.values() for part in file["parts"]]
        batches = (hashes[start : start + _PARTS_PER_MESSAGE] for start in range(0, len(hashes), _PARTS_PER_MESSAGE))
        parts = (part for batch in batches for part in self._call_host({"read_checkpoint": batch}))
        for name, file in files.items():
            path = self._root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            with open(path, "wb") as stream:
                stream.writelines(next(parts) for _ in file["parts"])
            for touched in [Path(name), *Path(name).parents[:-1]]:
                os.utime(self._root / touched, ns=(modified[name], modified[name]))
        self._synced = self._scan()

    def store_changes(self, is_final: bool) -> dict[str, Any]:
        """Stores the files that have changed, or finally all those of the output. Returns the changes."""
        versions = self._scan()
        changed = [name for name, version in versions.items() if self._synced.get(name) != version]
        # The parts of a checkpoint are deleted with the job, so the model needs its own.
        stored = list(filter(self._is_output, versions)) if is_final else changed
        written: dict[str, Any] = {name: {"bytes": 0, "parts": []} for name in stored}
        request = "write_output" if is_final else "write_checkpoint"
        for batch in self._read_parts(stored):
            hashes = self._call_host(request, *(part for _, part in batch))
            for (name, part), digest in zip(batch, hashes, strict=True):
                written[name]["bytes"] += len(part)
                written[name]["parts"].append(bytes(digest).decode())

        removed = {self._find_removed_ancestor(name) for name in self._synced.keys() - versions.keys()}
        self._synced = versions
        written = {name: written[name] for name in changed if name in written}
        modified = {name: versions[name][1] for name in written}
        return {"written": written, "modified": modified, "removed": sorted(removed)}

    def _is_output(self, name: str) -> bool:
        """Returns whether a file belongs to the model."""
        return Path(name).is_relative_to(self._output) and not Path(name).is_relative_to(self._checkpoints)

    def has_output(self) -> bool:
        """Returns whether this node had a file of the model when it last stored its changes."""
        return any(map(self._is_output, self._synced))

    def _read_parts(self, names: list[str]) -> Iterator[list[tuple[str, bytes]]]:
        batch: list[tuple[str, bytes]] = []
        size = 0
        for name in names:
            with open(self._root / name, "rb") as stream:
                while part := stream.read(_PART_BYTES):
                    batch.append((name, part))
                    size += len(part)
                    if size >= _PARTS_PER_MESSAGE * _PART_BYTES or len(batch) == _MAX_PARTS_PER_MESSAGE:
                        yield batch
                        batch, size = [], 0
        if batch:
            yield batch

    def _find_removed_ancestor(self, name: str) -> str:
        """Returns the highest folder that is gone with a file. Other nodes may have further files there."""
        gone = [folder for folder in Path(name).parents if folder.name and not (self._root / folder).is_dir()]
        return gone[-1].as_posix() if gone else name

    def remove(self, names: Iterable[str], kept: Iterable[str]) -> None:
        """Removes what other nodes have removed, except for the files that this one has just stored."""
        removed = {Path(name) for name in names}
        for name in self._synced.keys() - set(kept):
            if removed.intersection([Path(name), *Path(name).parents]):
                (self._root / name).unlink(missing_ok=True)
                del self._synced[name]
        for folder in (self._root / name for name in removed):
            if folder.is_dir() and not any(path.is_file() for path in folder.rglob("*")):
                with contextlib.suppress(FileNotFoundError):
                    shutil.rmtree(folder)
