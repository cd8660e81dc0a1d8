"""Arrow IPC streams as payloads."""

from __future__ import annotations

from typing import Any

import pyarrow as pa


def read_table(payload: Any) -> pa.Table:
    """Decodes a stream without copying its buffers."""
    return pa.ipc.open_stream(pa.py_buffer(payload)).read_all()


def write_table(table: pa.Table) -> pa.Buffer:
    """Encodes a table as a stream. A table without rows may have no batch."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table.combine_chunks())
    return sink.getvalue()
