"""Bar charts as SVG files."""

import statistics
from html import escape

ROW, LABELS, BARS, PANEL = 24, 270, 140, 210


def bar_chart(title: str, panels: dict[str, dict[str, list[float]]]) -> str:
    """Draws one panel for each figure, with a bar for each median and a line for its range. All axes start at zero."""
    labels = list(dict.fromkeys(label for bars in panels.values() for label in bars))
    width, height = LABELS + PANEL * len(panels), ROW * (len(labels) + 3)

    def text(x: float, row: int, content: str, weight: str = "normal") -> str:
        return f'<text x="{x:.0f}" y="{ROW * row}" font-weight="{weight}">{escape(content)}</text>'

    parts = [f'<rect width="{width}" height="{height}" fill="white"/>', text(10, 1, title, "bold")]
    parts += [text(10, row, label) for row, label in enumerate(labels, 3)]
    for column, (unit, bars) in enumerate(panels.items()):
        left, scale = LABELS + PANEL * column, BARS / (max(map(max, bars.values()), default=0) or 1)
        parts.append(text(left, 2, unit))
        for label, values in bars.items():
            row, median = 3 + labels.index(label), statistics.median(values)
            low, high, y = left + min(values) * scale, left + max(values) * scale, ROW * row - 4
            colour = "#2b7bb9" if label.startswith("FlockMQ") else "#a0a7ad"
            parts += [
                f'<rect x="{left}" y="{y - 8}" width="{median * scale:.1f}" height="16" fill="{colour}"/>',
                f'<path d="M{low:.1f} {y}H{high:.1f}" stroke="black"/>',
                text(high + 5, row, f"{median:,.0f}" if median >= 10 else f"{median:.1f}"),
            ]
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([head, *parts, "</svg>\n"])
