"""The safetensors file format: the length of a JSON header, the header, and the bytes of the tensors.

It is implemented here so that the bytes, which are part of the model hash, do not depend on another package.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

TYPE_CODES = {
    "float64": "F64",
    "float32": "F32",
    "float16": "F16",
    "bfloat16": "BF16",
    "complex64": "C64",
    "int64": "I64",
    "int32": "I32",
    "int16": "I16",
    "int8": "I8",
    "uint32": "U32",
    "uint8": "U8",
    "bool": "BOOL",
}
TYPE_NAMES = {code: name for name, code in TYPE_CODES.items()}


class StoredTensor(NamedTuple):
    """A tensor as a flat buffer of bytes. `dtype` is a key of `TYPE_CODES`."""

    dtype: str
    shape: list[int]
    data: Any


def encode_vector(values: Any) -> StoredTensor:
    """Returns a view of a float32 vector."""
    return StoredTensor("float32", [len(values)], values.view("uint8"))


def write_file(tensors: dict[str, StoredTensor], metadata: dict[str, str]) -> list[Any]:
    """Returns the buffers whose concatenation is a file, without copying the tensors."""
    header: dict[str, Any] = {"__metadata__": metadata}
    # Writing the tensors with the largest alignment first leaves every tensor aligned, without gaps.
    ordered = sorted(tensors.items(), key=lambda item: [len(item[1].data) % size > 0 for size in (2, 4, 8)])
    end = 0
    for name, tensor in ordered:
        start, end = end, end + len(tensor.data)
        header[name] = {"dtype": TYPE_CODES[tensor.dtype], "shape": tensor.shape, "data_offsets": [start, end]}
    text = json.dumps(header, separators=(",", ":")).encode()
    text += b" " * (-len(text) % 8)
    return [len(text).to_bytes(8, "little"), text, *(tensor.data for _, tensor in ordered)]


def cut_into_chunks(buffers: Iterable[Any], size: int) -> Iterator[bytearray]:
    """Yields the concatenation of buffers in chunks of `size` bytes, except for the last one."""
    chunk = bytearray()
    for rest in (memoryview(buffer) for buffer in buffers):
        while len(rest) > (room := size - len(chunk)):
            chunk += rest[:room]
            yield chunk
            chunk, rest = bytearray(), rest[room:]
        chunk += rest
    yield chunk


def read_file(chunks: Iterable[Any]) -> tuple[Iterator[tuple[str, StoredTensor]], dict[str, str]]:
    """Returns the tensors of a file and its metadata. Each chunk is read only when a tensor needs it."""
    remaining = (memoryview(chunk) for chunk in chunks)
    rest = memoryview(b"")

    def read(size: int) -> bytes:
        nonlocal rest
        parts = []
        while size > len(rest):
            parts.append(rest)
            size -= len(rest)
            if not (rest := next(remaining, memoryview(b""))):
                raise ValueError("the safetensors file is truncated")
        parts.append(rest[:size])
        rest = rest[size:]
        return b"".join(parts)

    def read_tensors() -> Iterator[tuple[str, StoredTensor]]:
        # The format allows no gaps between tensors.
        for name, entry in sorted(header.items(), key=lambda item: item[1]["data_offsets"]):
            start, end = entry["data_offsets"]
            yield name, StoredTensor(TYPE_NAMES[entry["dtype"]], entry["shape"], read(end - start))

    header = json.loads(read(int.from_bytes(read(8), "little")))
    metadata = header.pop("__metadata__", {})
    return read_tensors(), metadata
