"""Runs the examples in the Python guide, and checks that the notebooks are up to date."""

from __future__ import annotations

import re
import shutil
import sys
import unittest
from pathlib import Path

from test_sheaf import Case

ROOT = Path(__file__).parents[2]


class Pages(Case):
    def test_every_example_in_the_guide_runs(self) -> None:
        shutil.copytree(ROOT / "examples" / "breast-cancer", "examples/breast-cancer")
        blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/guides/python.md").read_text(), re.M | re.S)
        self.assertGreater(len(blocks), 5)
        names: dict[str, object] = {}
        for block in blocks:
            exec(compile(block, "docs/guides/python.md", "exec"), names)
        self.assertGreater(names["run"].metrics.test.auc, 0.95)

    def test_the_notebooks_match_their_source_pages(self) -> None:
        sys.path.insert(0, str(ROOT / "python"))
        from make_notebooks import PAGES, notebook

        pages = list(PAGES.glob("*.md"))
        self.assertGreater(len(pages), 1)
        for page in pages:
            found = (ROOT / "examples" / "notebooks" / f"{page.stem}.ipynb").read_text(encoding="utf-8")
            self.assertEqual(notebook(page.read_text(encoding="utf-8")), found, "python python/make_notebooks.py")


if __name__ == "__main__":
    unittest.main()
