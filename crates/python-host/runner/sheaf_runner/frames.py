"""Message framing: the number of parts and the length of each as little-endian 64-bit integers, then the parts."""

from __future__ import annotations

import io
import struct
from collections.abc import Sequence
from typing import Any


def read_frame(stream: io.BufferedIOBase) -> list[memoryview]:
    """Reads each part of a frame into its own aligned, writable buffer. Raises `EOFError` if the stream ends."""
    (count,) = struct.unpack("<Q", _read_exactly(stream, 8))
    return [_read_exactly(stream, length) for length in struct.unpack(f"<{count}Q", _read_exactly(stream, 8 * count))]


def write_frame(stream: io.BufferedIOBase, parts: Sequence[Any]) -> None:
    """Writes C-contiguous buffers as a frame."""
    stream.write(struct.pack(f"<{len(parts) + 1}Q", len(parts), *(memoryview(part).nbytes for part in parts)))
    for part in parts:
        stream.write(part)
    stream.flush()


def _read_exactly(stream: io.BufferedIOBase, length: int) -> memoryview:
    buffer = bytearray(length)
    if stream.readinto(buffer) != length:
        raise EOFError
    return memoryview(buffer)
