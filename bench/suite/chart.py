"""The SVG chart of Sheaf's speed-up on each workload, on a logarithmic axis."""

import math

BAR_PITCH = 26
PIXELS_PER_DOUBLING = 26
MARGIN = 16
# The height of the heading and the legend, and that of the workloads' names.
HEADER = 76
FOOTER = 124
MIN_WIDTH = 560
COLORS = ("#2b6cb0", "#dd6b20")


def draw(cpu_ratios: dict[str, dict[str, float]]) -> str:
    """Returns a bar for each ratio of Sheaf's CPU time to a peer's. The keys are the kind of peer and the workload."""
    bars = [
        (name, 1 / ratio, color)
        for color, ratios in zip(COLORS, cpu_ratios.values(), strict=True)
        for name, ratio in ratios.items()
    ]
    bars.sort(key=lambda bar: (bar[2], bar[1]), reverse=True)
    lengths = [round(PIXELS_PER_DOUBLING * math.log2(speed_up)) for _, speed_up, _ in bars]
    axis = HEADER + max([0, *lengths])
    bottom = axis - min([0, *lengths])
    width = max(MIN_WIDTH, 2 * MARGIN + BAR_PITCH * len(bars))
    elements = [
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{MARGIN}" y="24" font-size="15">CPU time of the peer ÷ that of Sheaf (higher is better)</text>',
        f'<path d="M{MARGIN} {axis}H{width - MARGIN}" stroke="#444"/>',
    ]
    for index, (title, color) in enumerate(zip(cpu_ratios, COLORS, strict=True)):
        elements.append(f'<text x="{MARGIN + 200 * index}" y="46" fill="{color}">■ Against {title}</text>')
    for index, ((name, speed_up, color), length) in enumerate(zip(bars, lengths, strict=True)):
        x = MARGIN + BAR_PITCH * index + BAR_PITCH // 2
        label = f"{speed_up:.0f}" if speed_up >= 10 else f"{speed_up:.1f}" if speed_up >= 0.1 else f"{speed_up:.2f}"
        elements += [
            f'<path d="M{x} {axis}v{-length}" stroke="{color}" stroke-width="{BAR_PITCH - 5}"/>',
            f'<text x="{x}" y="{axis - max(length, 0) - 4}" font-size="10" text-anchor="middle">{label}</text>',
            f'<text transform="translate({x + 4} {bottom + 6}) rotate(-90)" text-anchor="end">{name}</text>',
        ]
    attributes = f'viewBox="0 0 {width} {bottom + FOOTER}" font-family="sans-serif" font-size="12"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {attributes}>', *elements, "</svg>", ""])
