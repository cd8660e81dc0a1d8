"""The progress bar for terminals and notebooks. It is not shown when standard error is redirected."""

from __future__ import annotations

import html
import sys
from typing import Any, Protocol


class _Sink(Protocol):
    def show(self, text: str) -> None: ...

    def close(self) -> None: ...


class ProgressBar:
    """Displays the progress events of the `sheaf` command on a single line, below the lines that the job prints."""

    def __init__(self, quiet: bool = False) -> None:
        self._sink: _Sink | None = None if quiet else _sink()
        self._quiet = quiet

    def __call__(self, event: dict[str, Any]) -> None:
        if "link" in event or "printed" in event:
            if isinstance(self._sink, _Terminal):
                self._sink.close()
            if not self._quiet:
                print(event["note"], file=sys.stderr)
            return
        if self._sink is None:
            return
        if "note" in event:
            self._sink.show(str(event["note"]))
        elif event.get("state") == "running":
            self._sink.show(format_progress(event))

    def close(self) -> None:
        """Clears the progress line."""
        if self._sink is not None:
            self._sink.close()


def format_progress(event: dict[str, Any]) -> str:
    """Formats a progress event, for example `train ██████░░░░ 20/31 shards, step 12, loss 0.0123`."""
    done, total = event.get("done", 0), event.get("total")
    parts = []
    if total:
        filled = round(20 * min(done, total) / total)
        parts.append(f"{'█' * filled}{'░' * (20 - filled)} {done:,}/{total:,} {event['unit']}")
    elif done:
        parts.append(f"{done:,} {event['unit']}")
    if "step" in event:
        rounds = [f"{event[unit]:,} {unit}" for unit in ("trees", "epochs") if unit in event]
        parts.extend(rounds or ([] if event.get("unit") == "steps" else [f"step {event['step']:,}"]))
        parts.append("no finite loss" if event["loss"] is None else f"loss {event['loss']:.4g}")
    for unit in ("steps", "rows"):
        if rate := event.get(f"{unit}_per_second"):
            parts.append(f"{rate:,.{0 if rate >= 10 else 2}f} {unit}/s")
    return f"{event['phase']} {', '.join(parts) or '…'}"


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
