"""Generates the Jupyter notebooks in `examples/notebooks` from the Markdown pages in `docs/notebooks`.

Usage: python python/make_notebooks.py
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
PAGES = ROOT / "docs" / "notebooks"


def notebook(page: str) -> str:
    """Converts a Markdown page to notebook JSON. Code blocks become code cells, and shell commands get a `!` prefix."""
    cells: list[dict[str, Any]] = []
    for part in re.split(r"^(```(?:python|sh)\n.*?^```\n)", page, flags=re.M | re.S):
        block = re.match(r"```(python|sh)\n(.*)```\n", part, re.S)
        text = block[2] if block else part
        if block and block[1] == "sh":
            text = "".join(f"!{line}\n" for line in text.splitlines())
        # Adjust relative links, because the notebook is in a different directory from its page.
        text = re.sub(r"\]\(\.\./(?=\w)", "](../../docs/", text)
        source = text.strip("\n").splitlines(keepends=True)
        if not source:
            continue
        cell: dict[str, Any] = {
            "cell_type": "code" if block else "markdown",
            "id": f"cell-{len(cells)}",
            "metadata": {},
        }
        if block:
            cell |= {"execution_count": None, "outputs": []}
        cells.append({**cell, "source": source})
    kernel = {"display_name": "Python 3", "language": "python", "name": "python3"}
    document = {"cells": cells, "metadata": {"kernelspec": kernel}, "nbformat": 4, "nbformat_minor": 5}
    return json.dumps(document, indent=1, ensure_ascii=False) + "\n"


def main() -> None:
    """Writes a notebook for each page."""
    for page in PAGES.glob("*.md"):
        text = page.read_text(encoding="utf-8")
        (ROOT / "examples" / "notebooks" / f"{page.stem}.ipynb").write_text(notebook(text), encoding="utf-8")


if __name__ == "__main__":
    main()
