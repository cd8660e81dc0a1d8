"""The README's SVG chart: Sheaf's CPU time relative to its peers, as horizontal bars on a logarithmic axis."""

import math
import textwrap
from dataclasses import dataclass
from html import escape

WIDTH = 860
MARGIN = 16
HEADER = 72
BAR_PITCH = 42
LINE_PITCH = 16
# The bars' range, which leaves room for their names and values.
LEFT = 470
RIGHT = 800
NOTE_CHARACTERS = 140
AHEAD = "#2b6cb0"
BEHIND = "#c05621"
GRAY = "#555"


@dataclass(frozen=True)
class Bar:
    title: str
    # The peer, and anything else that is needed to judge the ratio.
    against: str
    cpu_ratio: float
    # The build and the hardware.
    conditions: str


def draw_text(x: int, y: int, text: str, size: int = 12, color: str = "black", anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" font-size="{size}" fill="{color}" text-anchor="{anchor}">{escape(text)}</text>'


def draw(bars: list[Bar]) -> str:
    """Returns the chart. If the bars were measured under different conditions, each refers to a footnote."""
    bars = sorted(bars, key=lambda bar: bar.cpu_ratio)
    notes = list(dict.fromkeys(bar.conditions for bar in bars))
    marks = {note: f"[{number}]" if len(notes) > 1 else "" for number, note in enumerate(notes, 1)}
    doublings = max(1, *(abs(math.log2(bar.cpu_ratio)) for bar in bars))
    axis = (LEFT + RIGHT) // 2
    elements = [
        '<rect width="100%" height="100%" fill="white"/>',
        draw_text(MARGIN, 28, "CPU time of Sheaf ÷ that of the other system (logarithmic axis)", 16),
        draw_text(axis - 8, HEADER - 12, "← Sheaf takes less", color=AHEAD, anchor="end"),
        draw_text(axis + 8, HEADER - 12, "Sheaf takes more →", color=BEHIND),
    ]

    y = HEADER
    for bar in bars:
        end = axis + round((RIGHT - axis) * math.log2(bar.cpu_ratio) / doublings)
        color, gap, anchor = (AHEAD, -6, "end") if bar.cpu_ratio < 1 else (BEHIND, 6, "start")
        value = f"{bar.cpu_ratio:.2f}×" if bar.cpu_ratio < 2 else f"{bar.cpu_ratio:.1f}×"
        elements += [
            draw_text(MARGIN, y + 14, bar.title, 14),
            draw_text(MARGIN, y + 30, f"against {bar.against} {marks[bar.conditions]}".strip(), color=GRAY),
            f'<path d="M{axis} {y + 18}H{end}" stroke="{color}" stroke-width="24"/>',
            draw_text(end + gap, y + 23, value, 14, anchor=anchor),
        ]
        y += BAR_PITCH
    elements.append(f'<path d="M{axis} {HEADER - 24}V{y}" stroke="{GRAY}"/>')

    for note, mark in marks.items():
        for line in textwrap.wrap(f"{mark} Build: {note}".strip(), NOTE_CHARACTERS):
            y += LINE_PITCH
            elements.append(draw_text(MARGIN, y, line, 11, GRAY))
    attributes = f'viewBox="0 0 {WIDTH} {y + MARGIN}" font-family="sans-serif"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {attributes}>', *elements, "</svg>", ""])
