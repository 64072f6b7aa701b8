"""Results as Markdown tables, which `--record` also stores in docs/benchmarks.md.

After an edit of that page by hand, `python -m harness.report` in benches/workloads updates the derived figures.
"""

import argparse
import math
import os
import platform
import re
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from pathlib import Path

from harness import overview

DOCS = Path(__file__).resolve().parents[3] / "docs"
COLORS = ["#0b6e99", "#9aa5ad"]
LABEL_WIDTH, BAR_WIDTH, BAR_HEIGHT = 90, 520, 18


def add_record_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--record", action="store_true", help="store the results in docs/benchmarks.md")


def shown(value: object) -> str:
    """A cell. Fractional numbers get three significant digits."""
    if isinstance(value, float) and 0 < abs(value) < 100:
        return f"{value:.{2 - math.floor(math.log10(abs(value)))}f}"
    if isinstance(value, int | float):
        return f"{value:,.0f}"
    return "" if value is None else str(value)


def table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    head, *body = ("| " + " | ".join(map(shown, row)) + " |" for row in [header, *rows])
    return "\n".join([head, "|---" * len(header) + "|", *body])


def profile_of(binary: Path) -> str:
    """The Cargo profile of a binary, which names the directory that it was built in."""
    profiles = {"debug": "`dev`", "benchmark": "`benchmark`", "release": "`release`"}
    return profiles.get(binary.resolve().parent.name, "unknown")


def machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    name = re.sub(r"\((R|TM)\)| Processor| CPU", "", model[1]) if model else platform.machine()
    return f"{len(os.sched_getaffinity(0))} cores ({name})"


def publish(name: str, text: str, binary: Path, record: bool) -> None:
    """Prints results with their build and machine. With `record`, they are also stored in docs/benchmarks.md."""
    text = f"{text}\n\nProfile {profile_of(binary)}, {machine()}."
    print(f"\n{text}\n", flush=True)
    if record:
        record_section(DOCS / "benchmarks.md", name, text)
        record_overview()


def record_overview() -> None:
    page = DOCS / "benchmarks.md"
    text = page.read_text()
    record_section(page, "results", table(*overview.results(text)))
    record_section(DOCS.parent / "README.md", "headline", overview.headline(text))


def record_section(page: Path, name: str, text: str) -> None:
    """Replaces the lines between `<!-- name -->` and `<!-- /name -->`, or appends them as a new section."""
    start = f"<!-- {name} -->\n"
    end = f"<!-- /{name} -->"
    section = f"{start}\n{text}\n\n{end}"
    updated, count = re.subn(f"(?s){start}.*{end}", lambda _: section, page.read_text())
    page.write_text(updated if count else f"{updated}\n## {name.capitalize()}\n\n{section}\n")


def record_chart(title: str, groups: Mapping[str, Mapping[str, float]]) -> None:
    """Draws docs/images/benchmarks.svg, with one bar for each engine of each workload."""
    longest = max(value for bars in groups.values() for value in bars.values())
    parts, y = [f'<text x="16" y="24" font-size="15">{escape(title)}</text>'], 28
    for name, bars in groups.items():
        y += 24
        parts.append(f'<text x="16" y="{y}" font-weight="bold">{escape(name)}</text>')
        for (engine, value), color in zip(bars.items(), COLORS, strict=True):
            y += BAR_HEIGHT
            width = max(1, round(value / longest * BAR_WIDTH))
            parts.append(f'<text x="16" y="{y}">{escape(engine)}</text>')
            parts.append(f'<rect x="{LABEL_WIDTH}" y="{y - 12}" width="{width}" height="14" fill="{color}"/>')
            parts.append(f'<text x="{LABEL_WIDTH + width + 6}" y="{y}">{shown(value)}</text>')
    size = f'width="{LABEL_WIDTH + BAR_WIDTH + 70}" height="{y + 16}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    (DOCS / "images/benchmarks.svg").write_text("\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"]))


if __name__ == "__main__":
    record_overview()
