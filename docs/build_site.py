"""Builds the documentation site, and fails if a link is broken or a page is missing from the index.

    pip install -r docs/requirements.txt
    python docs/build_site.py target/site

The site has the layout of the repository, so the same relative links work in both.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
CODE = re.compile(r"^ *```.*?^ *```|`[^`\n]+`", re.MULTILINE | re.DOTALL)
RELATIVE_LINK = re.compile(r"\]\((?!\w+:)([^)#\s]+)")
# The directories whose pages are listed in another index.
SUBSECTIONS = [DOCS / "decisions", DOCS / "releases"]


def find_linked_files() -> set[Path]:
    """Returns the front page and all files that can be reached from it."""
    found = {ROOT / "README.md"}
    pending = list(found)
    while pending:
        page = pending.pop()
        for target in RELATIVE_LINK.findall(CODE.sub("", page.read_text(encoding="utf-8"))):
            path = (page.parent / target).resolve()
            if not path.is_file():
                sys.exit(f"{page.relative_to(ROOT)} links to {target}, which is not a file")
            if path not in found and path.suffix == ".md":
                pending.append(path)
            found.add(path)
    return found


def read_sections() -> dict[str, dict[str, Path]]:
    """Returns the pages in the tables of the index, by section and title."""
    sections = {}
    for section in INDEX.read_text(encoding="utf-8").split("\n## ")[1:]:
        rows = re.findall(r"^\| \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        sections[section.partition("\n")[0]] = {title: (DOCS / target).resolve() for title, target in rows}
    return sections


def format_navigation(sections: dict[str, dict[str, Path]]) -> str:
    """Returns the `nav` key of the configuration."""

    def format_page(title: str, page: Path) -> str:
        return f"{{ {json.dumps(title)} = {json.dumps(page.relative_to(ROOT).as_posix())} }}"

    entries = [format_page("Home", ROOT / "README.md"), format_page("Contents", INDEX)]
    for name, pages in sections.items():
        entries.append(f"{{ {json.dumps(name)} = [{', '.join(format_page(*page) for page in pages.items())}] }}")
    return f"nav = [{', '.join(entries)}]"


def build(project: Path) -> Path:
    """Builds the site in an empty directory, and returns the directory of its pages."""
    files = find_linked_files()
    sections = read_sections()
    indexed = {INDEX, *(page for pages in sections.values() for page in pages.values())}
    for page in DOCS.rglob("*.md"):
        if page not in (files if page.parent in SUBSECTIONS else indexed):
            sys.exit(f"{page.relative_to(ROOT)} is not listed; add it to the nearest README.md")
    for file in files:
        copy = project / "docs" / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
    # The changelog mentions every feature, and would crowd the guides out of the search results.
    for changelog in [project / "docs/CHANGELOG.md", *project.glob("docs/docs/releases/*.md")]:
        changelog.write_bytes(b"---\nsearch:\n  exclude: true\n---\n" + changelog.read_bytes())
    configuration = (DOCS / "zensical.toml").read_text(encoding="utf-8")
    configuration = configuration.replace("[project]\n", f"[project]\n{format_navigation(sections)}\n")
    (project / "zensical.toml").write_text(configuration, encoding="utf-8")
    if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project).returncode != 0:
        sys.exit("the site was not built; fix the problems above")
    return project / "site"


def main() -> None:
    """Builds the site into the directory that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("output", type=Path, help="the directory to write the site into")
    output = parser.parse_args().output
    with tempfile.TemporaryDirectory() as project:
        shutil.copytree(build(Path(project)), output, dirs_exist_ok=True)


if __name__ == "__main__":
    main()
