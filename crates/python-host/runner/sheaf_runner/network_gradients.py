"""Chunked, sparse gradients, in the format that crates/learn/src/networks/user_module/gradients.rs describes.

The gradient of one tensor is a flat array, `SparseRows`, or `None` if no block used the tensor.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

_CHUNK_COUNT = 16
"""The number of chunks, and so of workers that merge them, unless their size would be outside `_CHUNK_VALUES`."""
_CHUNK_VALUES = (1 << 16, 1 << 22)
_BUFFER_ROW = 64
"""The changes of the buffers are sent as a table of this width, so that constant buffers cost nothing."""


class SparseRows(NamedTuple):
    """Ascending, distinct row indices of a table, and the matrix of their values."""

    indices: Any
    values: Any


def to_dense(gradient: Any, size: int) -> Any:
    """Converts `SparseRows` to a flat array, and returns any other gradient unchanged."""
    if not isinstance(gradient, SparseRows):
        return gradient
    dense = np.zeros(size, np.float32)
    dense.reshape(-1, gradient.values.shape[1])[gradient.indices] = gradient.values
    return dense


def _to_rows(gradient: Any, width: int) -> SparseRows:
    if isinstance(gradient, SparseRows):
        return gradient
    matrix = gradient.reshape(-1, width)
    is_used = matrix.any(axis=1)
    # Optimizers treat a gradient of zeros differently from none.
    is_used[:1] = True
    return SparseRows(np.flatnonzero(is_used), matrix[is_used])


def halve(gradient: Any) -> Any:
    """Returns half of a gradient."""
    if isinstance(gradient, SparseRows):
        return SparseRows(gradient.indices, gradient.values / 2)
    return None if gradient is None else gradient / 2


def add_gradients(left: Any, right: Any, size: int) -> Any:
    """Returns the sum of two gradients of a tensor with `size` values."""
    if left is None or right is None:
        return right if left is None else left
    if not isinstance(left, SparseRows) or not isinstance(right, SparseRows):
        return to_dense(left, size) + to_dense(right, size)
    indices = np.union1d(left.indices, right.indices)
    values = np.zeros((len(indices), left.values.shape[1]), np.float32)
    for term in (left, right):
        values[np.searchsorted(indices, term.indices)] += term.values
    return SparseRows(indices, values)


class GradientCodec:
    """Converts between chunks and a list with the gradient of each parameter, followed by the buffers' changes."""

    def __init__(self, shapes: Sequence[Sequence[int]], buffer_values: int, tables: Collection[int]) -> None:
        self.buffer_values = buffer_values
        self.sizes = [*map(math.prod, shapes), buffer_values + -buffer_values % _BUFFER_ROW]
        self.starts = np.cumsum([0, *self.sizes])
        self.widths = {index: math.prod(shapes[index][1:]) for index in tables} | {len(shapes): _BUFFER_ROW}

    def _normalize(self, index: int, gradient: Any) -> Any:
        """Returns a gradient in the form in which its tensor is always sent."""
        if gradient is None or not self.sizes[index]:
            return None
        if index == len(self.sizes) - 1:
            gradient = np.append(gradient, np.zeros(self.sizes[index] - len(gradient), np.float32))
        return _to_rows(gradient, self.widths[index]) if index in self.widths else to_dense(gradient, self.sizes[index])

    def plan_chunks(self, gradients: list[Any]) -> dict[str, Any]:
        """Returns the ends of chunks that divide gradients like these evenly, and their expected size."""
        costs = list(self.sizes)
        for index, width in self.widths.items():
            rows = self._normalize(index, gradients[index])
            costs[index] = 1 if rows is None else 1 + len(rows.indices) * (width + 2)
        total = sum(costs)
        count = -(-total // int(np.clip(total // _CHUNK_COUNT + 1, *_CHUNK_VALUES)))
        ends = np.interp(np.arange(1, count) * total // count, np.cumsum([0, *costs]), self.starts)
        return {"chunk_ends": sorted({*map(int, ends), int(self.starts[-1])}), "bytes": 4 * total}

    def encode(self, gradients: list[Any], chunk_ends: Sequence[int]) -> Iterator[Any]:
        """Yields the chunks. To save memory, it removes each gradient from the list once it is encoded."""
        for index in range(len(gradients)):
            gradients[index] = self._normalize(index, gradients[index])
        index, start = 0, 0
        for end in chunk_ends:
            pieces = []
            while index < len(gradients) and self.starts[index] < end:
                if gradients[index] is not None:
                    pieces.append(_cut_runs(gradients[index], self.starts[index], start, end))
                if self.starts[index + 1] > end:
                    break
                gradients[index] = None
                index += 1
            runs = [runs for runs, _ in pieces]
            header = np.concatenate([[sum(map(len, runs))], *runs], axis=None).astype(np.uint32)
            yield np.concatenate([header, *(values.ravel().view(np.uint32) for _, values in pieces)])
            start = end

    def decode(self, chunks: Iterable[memoryview], weight: float, rows: int) -> list[Any]:
        """Returns the gradients divided by `weight`, and the changes divided by `rows`."""
        gradients: list[Any] = [None] * len(self.sizes)
        pieces: dict[int, list[tuple[Any, Any]]] = {}
        for index, offsets, values in (group for chunk in chunks for group in self._group_runs(chunk)):
            divisor = np.float32(rows if index == len(self.sizes) - 1 else weight)
            if width := self.widths.get(index):
                pieces.setdefault(index, []).append((offsets // width, values.reshape(-1, width) / divisor))
                continue
            if gradients[index] is None:
                gradients[index] = np.empty(self.sizes[index], np.float32)
            np.divide(values, divisor, out=gradients[index][offsets[0] : offsets[0] + len(values)])
        for index, table in pieces.items():
            gradients[index] = SparseRows(*(np.concatenate(parts) for parts in zip(*table, strict=True)))
        if self.buffer_values:
            gradients[-1] = to_dense(gradients[-1], self.sizes[-1])[: self.buffer_values]
        return gradients

    def _group_runs(self, chunk: memoryview) -> Iterator[tuple[int, Any, Any]]:
        """Yields the index of each tensor in a chunk, the offsets of its runs within the tensor, and their values."""
        words = np.frombuffer(chunk, np.uint32)
        position = 1 + 2 * int(words[0])
        offsets, lengths = words[1:position].astype(np.int64).reshape(-1, 2).T
        bounds = np.searchsorted(offsets, self.starts)
        for index in np.flatnonzero(bounds[1:] > bounds[:-1]).tolist():
            first, last = bounds[index], bounds[index + 1]
            end = position + int((last - first) * lengths[first])
            yield index, offsets[first:last] - self.starts[index], words[position:end].view(np.float32)
            position = end


def split_records(chunk: memoryview) -> tuple[memoryview, memoryview]:
    """Returns the runs of a chunk, and the records after them."""
    count = int.from_bytes(chunk[:4], "little")
    end = 4 * (1 + 2 * count + int(np.frombuffer(chunk, np.uint32, 1 + 2 * count)[2::2].sum()))
    return chunk[:end], chunk[end:]


def _cut_runs(gradient: Any, base: int, start: int, end: int) -> tuple[Any, Any]:
    """Returns the runs and values between two offsets, of a tensor that begins at `base`. A row is never cut."""
    if not isinstance(gradient, SparseRows):
        values = gradient[max(start - base, 0) : end - base]
        return [[max(start, base), len(values)]], values
    width = gradient.values.shape[1]
    offsets = base + gradient.indices * width
    first, last = np.searchsorted(offsets, [start, end])
    return np.stack([offsets[first:last], np.full(last - first, width)], axis=1), gradient.values[first:last]
