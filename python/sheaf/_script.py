"""The functions that a training script calls: its rows, and its checkpoints.

The executable embeds this file, and offers it to scripts as the module `sheaf`. It therefore imports nothing from the
package, and imports NumPy and pyarrow only for a dataset.

A table is stored as shuffled *blocks*. An epoch puts the blocks, and the rows of each, in a random order. It then cuts
this sequence into `_LANES` equal ranges, and takes one row from each in turn. Any position can so be found without
reading rows, and a process that takes every n-th row reads only its own lanes, if n divides their number.
"""

from __future__ import annotations

import importlib
import itertools
import json
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from multiprocessing.connection import Client
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy as np
    import pyarrow as pa

_AGENT_VARIABLE = "SHEAF_SCRIPT_AGENT"
"""The variable with the port of the node's agent, and the password that it expects."""

# Changing this number, or `_shuffle`, changes what scripts learn, and needs a new numeric version.
_LANES = 192
# The limits of the rows that are gathered at once. They do not affect the order.
_WINDOW_BYTES = 16 << 20
_WINDOW_ROWS = 16_384


def _call_agent(*message: Any) -> list[bytes]:
    """Sends a message to the agent. Each call has its own connection, so threads and forked processes share nothing."""
    if _AGENT_VARIABLE not in os.environ:
        raise RuntimeError(
            "this function works only in a script that Sheaf has started; name the script in the `script` section of "
            "a job file, and start it with `sheaf run`"
        )
    port, password = os.environ[_AGENT_VARIABLE].split(":")
    with Client(("127.0.0.1", int(port))) as connection:
        connection.send_bytes(json.dumps([password, *message]).encode())
        error, count = json.loads(connection.recv_bytes())
        if error:
            raise ValueError(error)
        return [connection.recv_bytes() for _ in range(count)]


def commit_checkpoint() -> None:
    """Stores the checkpoint folder of a training script, and returns when it is safe.

    Every process must call this function, after it has closed its files. If the script starts again, every process
    finds the files that all of them had written by their last call.
    """
    _call_agent("commit", os.environ.get("RANK"))


class dataset:
    """The rows of a table for a training script, as an iterable that `DataLoader` and the `Trainer` accept.

    The global order depends only on the rows, the seed and the epoch. Of n processes, each gets every n-th row.

    Parameters
    ----------
    table
        One of the job's `script.tables`. The default is the prepared rows.
    batch_size
        The number of rows in each batch of this process. A batch is a dictionary of columns. By default, the items are
        single rows.
    columns
        The columns to return. The default is all.
    transform
        A function that converts each batch or row, such as a tokenizer.
    shuffle
        Whether each epoch has its own order. Otherwise, all have the same one, which is not that of the files.
    seed
        The seed of the order. The default is the job's.
    drop_last
        Whether to leave out the rows that do not fill a batch in every process. Otherwise, up to n - 1 rows are
        repeated, so that all processes take the same number of steps.
    shard
        Whether to divide the rows among the processes, which is the default. Pass `False` for the `Trainer`,
        Accelerate and TensorFlow's strategies, which do that themselves.
    """

    def __init__(
        self,
        table: str | None = None,
        *,
        batch_size: int | None = None,
        columns: Sequence[str] | None = None,
        transform: Callable[[dict[str, Any]], Any] | None = None,
        shuffle: bool = True,
        seed: int | None = None,
        drop_last: bool = False,
        shard: bool | None = None,
    ) -> None:
        if batch_size is not None and batch_size < 1:
            raise ValueError(f"batch_size must be at least 1, not {batch_size}")
        self._index = json.loads(_call_agent("describe", table)[0])
        self._row_count: int = sum(self._index["rows"])
        self._batch_size = batch_size
        self._columns = [columns] if isinstance(columns, str) else columns
        self._transform = transform
        self._shuffle = shuffle
        self._seed = self._index["seed"] if seed is None else seed
        self._drop_last = drop_last
        self._shard = shard
        self._rank = 0 if shard is False else int(os.environ["RANK"])
        self._processes = 1 if shard is False else int(os.environ["WORLD_SIZE"])
        if not self._count_steps():
            raise ValueError(f"`drop_last` leaves no batch of the {self._row_count} rows; reduce `batch_size`")
        self._position: Any = [0, 0]
        if torch := sys.modules.get("torch"):
            # The persistent workers of a DataLoader must see the next epoch too.
            self._position = torch.zeros(2, dtype=torch.int64, device="cpu").share_memory_()
        _register_with_torch()
        # Otherwise, each forked worker of a DataLoader would import these in every epoch.
        for library in ("numpy", "pyarrow.compute"):
            importlib.import_module(library)

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state)
        _register_with_torch()

    def set_epoch(self, epoch: int, step: int = 0) -> None:
        """Chooses the order of the following iterations, and where they start.

        Parameters
        ----------
        epoch
            The number of the epoch.
        step
            The number of this process's batches to skip, or of its rows if there is no `batch_size`. They are not read.
        """
        if epoch < 0 or not 0 <= step <= self._count_steps():
            raise ValueError(f"cannot start at step {step} of epoch {epoch}; an epoch has {self._count_steps()} steps")
        self._position[0] = epoch
        self._position[1] = step

    def __len__(self) -> int:
        """Returns the number of batches that an iteration yields, or of rows if there is no `batch_size`."""
        return self._count_steps() - int(self._position[1])

    @property
    def row_count(self) -> int:
        """The number of rows of the table, in all processes together."""
        return self._row_count

    def _count_own_rows(self) -> int:
        size = self._batch_size or 1
        if self._drop_last:
            return self._row_count // (self._processes * size) * size
        return -(-self._row_count // self._processes)

    def _count_steps(self) -> int:
        return -(-self._count_own_rows() // (self._batch_size or 1))

    def __iter__(self) -> Iterator[Any]:
        """Yields this process's batches or rows. The workers of a DataLoader take turns."""
        self._check_sharding()
        data = sys.modules.get("torch.utils.data")
        worker = data.get_worker_info() if data else None
        offset, stride = (worker.id, worker.num_workers) if worker else (0, 1)
        items = self._read(int(self._position[0]), range(int(self._position[1]) + offset, self._count_steps(), stride))
        yield from map(self._transform, items) if self._transform else items

    def _check_sharding(self) -> None:
        """Rejects the default where rows would be divided twice, which would silently skip most of them."""
        accelerate = sys.modules.get("accelerate.state")
        uses_tensorflow = "tensorflow" in sys.modules and "torch" not in sys.modules
        may_divide = uses_tensorflow or (accelerate and accelerate.is_initialized())
        if self._shard is None and self._processes > 1 and may_divide:
            raise ValueError(
                "Accelerate, the Trainer and TensorFlow's strategies divide the rows among the processes themselves; "
                "pass `shard=False` to `sheaf.dataset`, or `shard=True` if they do not distribute this one"
            )

    def _read(self, epoch: int, steps: range) -> Iterator[dict[str, Any]]:
        import numpy as np

        order = _EpochOrder(self._index, (self._seed, epoch) if self._shuffle else None, self._columns)
        size = self._batch_size or 1
        window_rows = min(_WINDOW_ROWS, _WINDOW_BYTES * self._row_count // self._index["bytes"])
        window_steps = max(1, window_rows // size)
        for first in range(0, len(steps), window_steps):
            own_rows = (np.array(steps[first : first + window_steps])[:, None] * size + np.arange(size)).ravel()
            own_rows = own_rows[own_rows < self._count_own_rows()]
            # As in PyTorch's DistributedSampler, the first rows are repeated until all processes have equally many.
            rows = order.gather((own_rows * self._processes + self._rank) % self._row_count)

            if self._batch_size is None:
                columns = [_convert_to_values(column) for column in rows.columns]
                yield from (dict(zip(rows.schema.names, row, strict=True)) for row in zip(*columns, strict=True))
            else:
                for start in range(0, len(rows), size):
                    batch = rows.slice(start, size)
                    yield dict(zip(rows.schema.names, map(_convert_to_array, batch.columns), strict=True))


def _register_with_torch() -> None:
    """Makes a DataLoader treat a `dataset` as an iterable, without importing PyTorch into a script that has not."""
    if data := sys.modules.get("torch.utils.data"):
        data.IterableDataset.register(dataset)


def _shuffle(count: int, *keys: int) -> np.ndarray[Any, Any]:
    """Returns a permutation from SplitMix64. NumPy's own generators may change between its versions."""
    import numpy as np

    def mix(values: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
        """Scrambles a temporary array in place."""
        for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB), (31, 1)):
            values ^= values >> np.uint64(shift)
            values *= np.uint64(factor)
        return values

    increment = np.uint64(0x9E3779B97F4A7C15)
    state = np.zeros(1, np.uint64)
    for key in keys:
        state = mix(state + increment + np.uint64(key % 2**64))
    return np.argsort(mix(state + np.arange(1, count + 1, dtype=np.uint64) * increment))


class _EpochOrder:
    """The global order of one epoch, and the block at which each lane stands."""

    def __init__(self, index: dict[str, Any], keys: tuple[int, int] | None, columns: Sequence[str] | None) -> None:
        import numpy as np

        self._table = index["table"]
        self._keys = keys
        self._columns = columns
        block_rows = np.array(index["rows"], np.int64)
        self._blocks = _shuffle(len(block_rows), *keys) if keys else np.arange(len(block_rows))
        self._block_starts = np.concatenate([[0], np.cumsum(block_rows[self._blocks])])
        lane_rows = (self._block_starts[-1] - np.arange(_LANES) + _LANES - 1) // _LANES
        self._lane_starts = np.cumsum(lane_rows) - lane_rows
        self._lane_blocks = np.full(_LANES, -1)
        self._open_blocks: dict[int, tuple[pa.Table, np.ndarray[Any, Any]]] = {}

    def gather(self, positions: np.ndarray[Any, Any]) -> pa.RecordBatch:
        """Returns the rows at these positions of the epoch."""
        import numpy as np
        import pyarrow as pa

        lanes = positions % _LANES
        places = self._lane_starts[lanes] + positions // _LANES
        by_place = np.argsort(places)
        places = places[by_place]
        blocks, firsts = np.unique(np.searchsorted(self._block_starts, places, "right") - 1, return_index=True)
        self._open([block for block in blocks.tolist() if block not in self._open_blocks])

        parts = []
        for block, (start, end) in zip(blocks.tolist(), itertools.pairwise([*firsts, len(places)]), strict=True):
            rows, permutation = self._open_blocks[block]
            parts.append(_take(rows, permutation[places[start:end] - self._block_starts[block]]))
            self._lane_blocks[lanes[by_place[start:end]]] = block
        self._open_blocks = {block: self._open_blocks[block] for block in set(self._lane_blocks.tolist()) - {-1}}
        return _take(pa.concat_tables(parts), np.argsort(by_place)).combine_chunks().to_batches()[0]

    def _open(self, blocks: list[int]) -> None:
        import numpy as np
        import pyarrow as pa

        numbers = self._blocks[blocks].tolist()
        contents = _call_agent("read", self._table, numbers) if blocks else []
        for block, number, content in zip(blocks, numbers, contents, strict=True):
            # Arrow's threads do not survive the fork of a DataLoader's worker.
            rows = pa.ipc.open_stream(content, options=pa.ipc.IpcReadOptions(use_threads=False)).read_all()
            if unknown := [name for name in self._columns or [] if name not in rows.column_names]:
                raise ValueError(f"column `{unknown[0]}` not found; the table has {', '.join(rows.column_names)}")
            permutation = _shuffle(len(rows), *self._keys, number) if self._keys else np.arange(len(rows))
            self._open_blocks[block] = (rows.select(self._columns or rows.column_names), permutation)


def _take(rows: pa.Table, indices: np.ndarray[Any, Any]) -> pa.Table:
    """Selects rows. Like `_to_numpy`, it avoids pyarrow's own conversion, which imports pandas into every process."""
    import pyarrow as pa

    return rows.take(pa.Array.from_buffers(pa.int64(), len(indices), [None, pa.py_buffer(indices.astype("int64"))]))


def _to_numpy(values: pa.Array) -> np.ndarray[Any, Any]:
    """Returns a copy of values for which `_is_numeric` holds."""
    import numpy as np
    import pyarrow as pa

    if pa.types.is_boolean(values.type):
        return _to_numpy(values.cast(pa.uint8())).view(bool)
    kind = "f" if pa.types.is_floating(values.type) else "i" if pa.types.is_signed_integer(values.type) else "u"
    buffer = np.frombuffer(values.buffers()[1] or b"", f"{kind}{values.type.byte_width}", values.offset + len(values))
    array = buffer[values.offset :].copy()
    if values.null_count:
        array[_to_numpy(values.is_null())] = np.nan
    return array


def _is_numeric(values: pa.Array) -> bool:
    """Returns whether NumPy can hold the values. A missing float becomes NaN."""
    import pyarrow as pa

    is_exact = pa.types.is_integer(values.type) or pa.types.is_boolean(values.type)
    return bool(pa.types.is_floating(values.type) or (is_exact and not values.null_count))


def _convert_to_values(column: pa.Array) -> list[Any]:
    """Returns Python values, with a NumPy array for each list of numbers."""
    import pyarrow as pa

    if not pa.types.is_list(column.type) or not _is_numeric(column.flatten()):
        values: list[Any] = column.to_pylist()
        return values
    lengths = column.value_lengths().to_pylist()
    items = _to_numpy(column.flatten())
    if lengths[0] and lengths.count(lengths[0]) == len(lengths):
        return list(items.reshape(len(lengths), -1))
    ends = itertools.accumulate(length or 0 for length in lengths)
    return [None if length is None else items[end - length : end] for length, end in zip(lengths, ends, strict=True)]


def _convert_to_array(column: pa.Array) -> Any:
    """Returns numbers, and equally long lists of them, as one NumPy array, and anything else as a list."""
    import numpy as np
    import pyarrow as pa

    if _is_numeric(column):
        return _to_numpy(column)
    if pa.types.is_list(column.type) and not column.null_count:
        lengths = np.diff(_to_numpy(column.offsets))
        if (lengths == lengths[0]).all() and isinstance(items := _convert_to_array(column.flatten()), np.ndarray):
            return items.reshape(len(column), lengths[0], *items.shape[1:])
    return _convert_to_values(column)
