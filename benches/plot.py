"""Draws docs/images/benchmarks.svg from the first table of docs/benchmarks.md."""

from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"
COLORS = {"Tidegate": "#0b6e99", "delta-rs": "#9aa5ad"}
LEFT, BAR_WIDTH, ROW_HEIGHT = 90, 520, 76


def workloads() -> list[list[str]]:
    table = next(block for block in (DOCS / "benchmarks.md").read_text().split("\n\n") if block.startswith("|"))
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()[2:]]


def main() -> None:
    rows = workloads()
    longest = max(float(value) for row in rows for value in row[1:3])
    size = f'width="{LEFT + BAR_WIDTH + 70}" height="{len(rows) * ROW_HEIGHT + 44}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">',
        f'<rect {size} fill="white"/>',
        '<text x="16" y="24" font-size="15">CPU seconds (lower is better)</text>',
    ]
    for number, (name, *values) in enumerate(rows):
        top = 54 + number * ROW_HEIGHT
        parts.append(f'<text x="16" y="{top}" font-weight="bold">{escape(name)}</text>')
        for line, (engine, color) in enumerate(COLORS.items()):
            y, width = top + 8 + line * 20, max(1, round(float(values[line]) / longest * BAR_WIDTH))
            parts.append(f'<text x="16" y="{y + 13}">{engine}</text>')
            parts.append(f'<rect x="{LEFT}" y="{y}" width="{width}" height="16" fill="{color}"/>')
            parts.append(f'<text x="{LEFT + width + 6}" y="{y + 13}">{values[line]}</text>')
    (DOCS / "images" / "benchmarks.svg").write_text("\n".join([*parts, "</svg>\n"]))


if __name__ == "__main__":
    main()
