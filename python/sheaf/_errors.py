"""Error locations for jobs that were built in Python, whose job file is temporary and unknown to the user."""

from __future__ import annotations

import re

_GUTTER = re.compile(r" *\d* \|")


def locate_in_python(message: str, file: str, text: str, caller: str) -> str:
    """Replaces each `FILE:LINE:COLUMN` in a message by the Python argument that this line of `text` came from.

    `caller` is the replacement, in which `{section}` stands for the top-level key. Quoted lines lose their numbers.
    """
    job_lines = text.splitlines()

    def name_argument(location: re.Match[str]) -> str:
        above = reversed(job_lines[: int(location[1] or 1)])
        section = next((line.partition(":")[0] for line in above if line[:1].isalpha()), "")
        return caller.format(section=section)

    lines, is_quoting = [], False
    for line in message.splitlines():
        gutter = _GUTTER.match(line) if is_quoting else None
        if gutter:
            line = " " * (gutter.end() - 1) + line[gutter.end() - 1 :]
        else:
            line, replaced = re.subn(rf"{re.escape(file)}(?::(\d+)(?::\d+)?)?", name_argument, line)
            is_quoting = replaced > 0
        lines.append(line)
    return "\n".join(lines)
