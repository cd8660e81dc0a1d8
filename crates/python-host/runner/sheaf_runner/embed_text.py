"""Text embeddings: the handler of the `embed_text` step."""

from __future__ import annotations

import functools
import json
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from tokenizers import Tokenizer

from .arrow_io import read_table, write_table
from .embed_model import MAX_LOADED_MODELS, OnnxModel, build_column, load_model
from .protocol import Reply, Request


def embed(request: Request) -> Reply:
    """Embeds a string column. The arguments are the step's `TextSettings`."""
    settings, folder = request.arguments, request.bundles[0]
    model = load_model(folder, settings["output"], request.device)
    tokenizer = _load_tokenizer(folder, settings["max_tokens"])
    texts = read_table(request.payloads[0]).column(0).to_pylist()
    # Equal texts are embedded once.
    prompted = {text: settings["prompt"] + text for text in texts if text is not None}
    tokens = {
        text: tokenizer.encode(full.lower() if settings["lowercase"] else full) for text, full in prompted.items()
    }
    embeddings = {text: _embed_tokens(model, encoding, settings) for text, encoding in tokens.items()}
    column = build_column([embeddings.get(text) for text in texts], settings)
    return Reply(payloads=[write_table(pa.table({"embedding": column}))])


@functools.lru_cache(maxsize=MAX_LOADED_MODELS)
def _load_tokenizer(folder: Path, max_tokens: int) -> Any:
    # Like Transformers, ignore the padding and the length that the file was saved with. They are changed in the JSON,
    # because the methods for them differ between the major versions of `tokenizers`.
    saved = json.loads((folder / "tokenizer.json").read_bytes())
    direction = (saved.get("truncation") or {}).get("direction", "Right")
    truncation = {"direction": direction, "max_length": max_tokens, "strategy": "LongestFirst", "stride": 0}
    tokenizer = Tokenizer.from_str(json.dumps(saved | {"padding": None, "truncation": truncation}))
    # From version 1, only a compiled tokenizer encodes.
    return tokenizer.compile() if hasattr(tokenizer, "compile") else tokenizer


def _embed_tokens(model: OnnxModel, encoding: Any, settings: dict[str, Any]) -> Any:
    if len(encoding) == 0:
        return np.zeros(settings["dimensions"], np.float32)
    output = model.run(
        {
            "input_ids": encoding.ids,
            "attention_mask": encoding.attention_mask,
            "token_type_ids": encoding.type_ids,
            "position_ids": range(len(encoding)),
        }
    )
    if output.ndim != 2:
        return output
    if settings["pooling"] == "cls":
        return output[0].copy()
    if settings["pooling"] == "last":
        return output[-1].copy()
    return output.max(axis=0) if settings["pooling"] == "max" else output.mean(axis=0)
