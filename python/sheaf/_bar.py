"""Progress for people: a line that changes, in a terminal or a notebook; nothing in a log."""

from __future__ import annotations

import html
import sys
from typing import Any, Protocol


class _Sink(Protocol):
    def show(self, text: str) -> None: ...

    def close(self) -> None: ...


class Bar:
    """Shows what the program tells."""

    def __init__(self, quiet: bool = False) -> None:
        self._sink: _Sink | None = None if quiet else _sink()

    def __call__(self, told: dict[str, Any]) -> None:
        if self._sink is None:
            return
        if "note" in told:
            self._sink.show(str(told["note"]))
        elif told.get("state") == "running":
            self._sink.show(line(told))

    def close(self) -> None:
        """Takes the line away."""
        if self._sink is not None:
            self._sink.close()


def line(told: dict[str, Any]) -> str:
    """What a phase does, in a line: `train ██████░░░░ 20/31 shards, step 12, loss 0.0123`."""
    done, total = told.get("done", 0), told.get("total")
    parts = []
    if total:
        filled = round(20 * min(done, total) / total)
        parts.append(f"{'█' * filled}{'░' * (20 - filled)} {done:,}/{total:,} {told['unit']}")
    elif done:
        parts.append(f"{done:,} {told['unit']}")
    if "step" in told:
        rounds = [f"{told[unit]:,} {unit}" for unit in ("trees", "epochs") if unit in told]
        parts.extend(rounds or [f"step {told['step']:,}"])
        parts.append(f"loss {told['loss']:.4g}")
    return f"{told['phase']} {', '.join(parts) or '…'}"


class _Terminal:
    def show(self, text: str) -> None:
        sys.stderr.write(f"\r\x1b[K{text[:110]}")
        sys.stderr.flush()

    def close(self) -> None:
        sys.stderr.write("\r\x1b[K")
        sys.stderr.flush()


class _Notebook:
    def __init__(self) -> None:
        self._handle: Any = None

    def show(self, text: str) -> None:
        from IPython.display import HTML, display  # type: ignore[import-not-found,unused-ignore]

        page = HTML(f"<pre style='margin:0'>{html.escape(text)}</pre>")
        if self._handle is None:
            self._handle = display(page, display_id=True)
        else:
            self._handle.update(page)

    def close(self) -> None:
        if self._handle is not None:
            from IPython.display import HTML

            self._handle.update(HTML(""))


def _sink() -> _Sink | None:
    ipython = sys.modules.get("IPython")
    shell = ipython.get_ipython() if ipython else None
    if type(shell).__name__ == "ZMQInteractiveShell":
        return _Notebook()
    return _Terminal() if sys.stderr.isatty() else None
