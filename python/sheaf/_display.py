"""HTML tables for notebooks."""

from __future__ import annotations

import html
import sys
from typing import Any

import pyarrow as pa

_MAX_ROWS = 40
_MAX_COLUMNS = 40
_MAX_CELL_CHARACTERS = 100


def render_table(table: pa.Table) -> str:
    """Returns the first rows and columns of a table as HTML, with its size if that is larger."""
    shown = table.slice(0, _MAX_ROWS).select(range(min(table.num_columns, _MAX_COLUMNS)))
    header = "".join(f"<th>{html.escape(name)}</th>" for name in shown.column_names)
    rows = [
        "<tr>" + "".join(f"<td>{html.escape(_format_cell(cell))}</td>" for cell in row) + "</tr>"
        for row in zip(*shown.columns, strict=True)
    ]

    size = ""
    if shown.shape != table.shape:
        size = (
            f"<p>{shown.num_rows} of {table.num_rows:,} rows, {shown.num_columns} of {table.num_columns:,} columns</p>"
        )
    # The last two classes keep MathJax from reading the text between two dollar signs as a formula.
    classes = "dataframe tex2jax_ignore mathjax_ignore"
    return f'<table class="{classes}"><thead><tr>{header}</tr></thead><tbody>{"".join(rows)}</tbody></table>{size}'


def _format_cell(cell: pa.Scalar) -> str:
    try:
        value = cell.as_py()
    except (OverflowError, ValueError):
        # Python has no dates after the year 9999, and no nanoseconds.
        value = pa.repeat(cell, 1).to_string(skip_new_lines=True, indent=0)[1:-1]
    if isinstance(value, float):
        return str(round(value, 6)) if abs(value) >= 1e-3 else f"{value:.4g}"
    text = "null" if value is None else str(value)
    return text if len(text) <= _MAX_CELL_CHARACTERS else f"{text[:_MAX_CELL_CHARACTERS]}…"


def register_arrow_formatter() -> None:
    """Makes a running IPython display Arrow tables as HTML, unless it already has a formatter for them.

    Queries must keep returning `pyarrow.Table`, and pyarrow cannot create instances of a subclass.
    """
    shell: Any = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    if shell is None:
        return
    formatter = shell.display_formatter.formatters["text/html"]
    if pa.Table not in formatter:
        formatter.for_type(pa.Table, render_table)
