"""Pretrained ONNX models: the parts that text and image embeddings share.

Rows are embedded one at a time. On one core this is faster than padded batches, and a row's embedding cannot depend on
its neighbors.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import pyarrow as pa

from .protocol import UserError

MAX_LOADED_MODELS = 4

_INPUT_TYPES = {
    "tensor(int64)": np.int64,
    "tensor(int32)": np.int32,
    "tensor(bool)": np.bool_,
    "tensor(float)": np.float32,
    "tensor(float16)": np.float16,
    "tensor(double)": np.float64,
}


class OnnxModel:
    """A graph that computes one tensor on one thread."""

    def __init__(self, folder: Path, output: str, device: str) -> None:
        provider = "CUDAExecutionProvider" if device == "cuda" else "CPUExecutionProvider"
        if provider not in onnxruntime.get_available_providers():
            raise UserError("`device: cuda` needs the package onnxruntime-gpu instead of onnxruntime")
        # The CUDA defaults choose convolution algorithms by timing them, and round to TF32.
        providers = [(provider, {"cudnn_conv_algo_search": "DEFAULT", "use_tf32": "0"} if device == "cuda" else {})]
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.use_deterministic_compute = True
        options.log_severity_level = 3
        path = folder / "model.onnx"
        session = onnxruntime.InferenceSession(path, options, providers)
        if all(declared.name != output for declared in session.get_outputs()):
            del session
            # Concatenated messages are merged, so appending `graph.output.name` exposes an intermediate tensor.
            graph = path.read_bytes() + _encode_field(7, _encode_field(12, _encode_field(1, output.encode())))
            options.add_session_config_entry("session.model_external_initializers_file_folder_path", str(folder))
            session = onnxruntime.InferenceSession(graph, options, providers)
        if provider not in session.get_providers():
            raise UserError("onnxruntime cannot use the GPU; check the worker's CUDA and cuDNN libraries")
        session.disable_fallback()
        self._session, self._outputs = session, [output]
        self.input_types: dict[str, Any] = {}
        for tensor in session.get_inputs():
            if tensor.type not in _INPUT_TYPES:
                raise UserError(f"the model's input `{tensor.name}` is {tensor.type}; export it with float32 or int64")
            self.input_types[tensor.name] = _INPUT_TYPES[tensor.type]

    def run(self, row: dict[str, Any]) -> Any:
        """Returns the output for one row. Neither has a batch axis."""
        inputs = {name: np.ascontiguousarray(row[name], dtype)[None] for name, dtype in self.input_types.items()}
        return self._session.run(self._outputs, inputs)[0][0].astype(np.float32, copy=False)


@functools.lru_cache(maxsize=MAX_LOADED_MODELS)
def load_model(folder: Path, output: str, device: str) -> OnnxModel:
    """Loads the model of a bundle, whose folder never changes."""
    return OnnxModel(folder, output, device)


def build_column(embeddings: Sequence[Any], settings: dict[str, Any]) -> pa.Array:
    """Checks and normalizes the embeddings, and returns them as a list array. None becomes null."""
    rows = []
    for embedding in embeddings:
        if embedding is not None:
            if embedding.shape != (settings["dimensions"],):
                raise UserError(
                    f"the model's output `{settings['output']}` gives embeddings of shape {list(embedding.shape)}, "
                    f"not [{settings['dimensions']}]; set `output` or `dimensions`"
                )
            if not np.isfinite(embedding).all():
                raise UserError("the model returned NaN or infinity; check its weights, or use a float32 export")
            if settings["normalize"]:
                embedding = embedding / max(float(np.sqrt(np.square(embedding, dtype=np.float64).sum())), 1e-12)
        rows.append(embedding)
    return pa.array(rows, pa.list_(pa.float32()))


def _encode_field(number: int, value: bytes) -> bytes:
    """Encodes a length-delimited Protocol Buffers field whose number is below 16."""
    header, length = [number << 3 | 2], len(value)
    while length >= 0x80:
        header.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*header, length]) + value
