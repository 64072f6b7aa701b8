"""The measurements of a stream, as Markdown and as an SVG plot."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from itertools import cycle, pairwise

import numpy as np

from harness.report import shown, table
from harness.steady.meters import Costs
from harness.steady.stream import Shape

COLORS = ["#0b6e99", "#e08a00", "#2e9e5b", "#c8402f", "#8659b5", "#7a5c47", "#d36bb0", "#7d8890"]
PANEL_WIDTH, PANEL_HEIGHT, PLOT_WIDTH, PLOT_HEIGHT = 480, 215, 290, 135
CPU, BYTES, LATENCY = "CPU µs per change", "Bytes written per change", "Median elapsed seconds of a batch"
RATE, MEMORY = "Changes a second", "Peak MiB of a process"


@dataclass
class Sample:
    batches: int
    seconds: float
    # Since the end of the load.
    costs: Costs
    dead_fraction: float
    files: int
    ranges: int = 1
    index_bytes: int = 0
    # The share of the loaded files' bytes that has been rewritten. It and `lake_bytes` need a local cluster.
    rewritten: float | None = None
    lake_bytes: int | None = None

    def is_rewritten(self) -> bool:
        """Allows for a small loaded file, which may never be worth a rewrite."""
        return self.rewritten is not None and self.rewritten >= 0.99


@dataclass
class Measurements:
    shape: Shape
    # Data and key index after the load.
    row_bytes: float = 0
    samples: list[Sample] = field(default_factory=list)
    latencies: list[float] = field(default_factory=list)
    faults: list[tuple[int, str]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    is_verified: bool = False


def divided(parts: Mapping[str, float], divisor: float) -> dict[str, float]:
    return {name: value / divisor for name, value in parts.items()}


def total(parts: Mapping[str, float], divisor: float) -> str:
    return shown(sum(parts.values()) / divisor) if parts else "not measured"


def listed(parts: Mapping[str, float], unit: str = "") -> str:
    ordered = sorted(parts.items(), key=lambda part: -part[1])
    return ", ".join(f"{name} {shown(value)}{unit}" for name, value in ordered if value and len(parts) > 1)


def progress(sample: Sample, events: int) -> str:
    changes = sample.batches * events
    line = f"Batch {sample.batches} at {sample.seconds:.0f} s: {sample.ranges} ranges, {sample.files} files"
    line += f", {sample.dead_fraction:.1%} dead"
    if sample.lake_bytes is not None:
        line += f", {sample.rewritten:.0%} rewritten, {shown(sample.lake_bytes / 1e9)} GB in the lake"
    cpu = total(sample.costs.cpu_seconds, changes / 1e6)
    return f"{line}; per change so far: CPU µs {cpu}, bytes {total(sample.costs.written_bytes, changes)}"


def most_files(run: Measurements) -> list[int]:
    quarters = np.array_split([sample.files for sample in run.samples[1:]], 4)
    return [int(files.max()) for files in quarters if len(files)]


def all_rows(run: Measurements) -> list[list[object]]:
    shape = run.shape
    last = run.samples[-1]
    costs = last.costs
    changes = last.batches * shape.events
    shares = divided(costs.cpu_seconds, sum(costs.cpu_seconds.values()) / 100 or 1)
    median, p95, longest = np.percentile(run.latencies, [50, 95, 100])
    thousands = changes / 1000
    rows: list[list[object]] = [
        [CPU, total(costs.cpu_seconds, changes / 1e6), listed(shares, "%")],
        [BYTES, total(costs.written_bytes, changes), listed(divided(costs.written_bytes, changes))],
        ["The same in stored rows", total(costs.written_bytes, changes * run.row_bytes), ""],
        ["Requests per 1,000 changes", total(costs.requests, thousands), ""],
        ["Requests per batch", total(costs.requests, last.batches), listed(divided(costs.requests, last.batches))],
        ["Log bytes per batch", divided(costs.written_bytes, last.batches).get("log", "not measured"), ""],
        [LATENCY, median, f"p95 {shown(p95)}, maximum {shown(longest)}"],
        [RATE, changes / last.seconds, ""],
        [MEMORY, max(costs.peak_mib.values(), default="not measured"), listed(costs.peak_mib)],
        ["Live files at the end", last.files, f"{last.dead_fraction:.1%} dead rows"],
        ["Most live files in each quarter of the stream", ", ".join(f"{most:,}" for most in most_files(run)), ""],
        ["Key ranges at the end", last.ranges, ""],
        ["Peak index bytes per loaded row", max(sample.index_bytes for sample in run.samples) / shape.rows, ""],
    ]
    if heap := costs.peak_heap_mib:
        rows.insert(9, ["The same without mapped files", max(heap.values()), listed(heap)])
    if costs.metered_bytes:
        rows.insert(3, ["Bytes per change, including short-lived files", total(costs.metered_bytes, changes), ""])
    if last.rewritten is not None:
        rows.append(["Loaded files that were rewritten", f"{last.rewritten:.0%}", ""])
        rows.append(["Peak GB in the lake", max(sample.lake_bytes or 0 for sample in run.samples) / 1e9, ""])
    return rows


def main_rows(run: Measurements) -> list[list[object]]:
    """The five rows that docs/benchmarks.md shows, without the figures of each node."""
    heap = run.samples[-1].costs.peak_heap_mib
    details = {CPU: "", MEMORY: f"{shown(max(heap.values()))} without mapped files" if heap else ""}
    return [
        [measure, value, details.get(str(measure), detail)]
        for measure, value, detail in all_rows(run)
        if measure in (CPU, BYTES, LATENCY, RATE, MEMORY)
    ]


def summary(run: Measurements, rows: Sequence[Sequence[object]]) -> str:
    shape = run.shape
    last = run.samples[-1]
    skew = f"{shape.recent:.0%} of them in the latest 1% of the keys" if shape.recent else "spread uniformly"
    if shape.facts:
        skew = f"mostly of recent days, on a {shape.facts} fact table"
    if shape.ascending:
        skew = "four fifths of them inserts at the end, and the others updates of recent rows"
    heading = (
        f"{shape.rows:,} rows of {shown(run.row_bytes)} stored bytes with `{shape.key}` keys. "
        f"{last.batches:,} batches of {shape.events:,} changes, {skew}."
    )
    notes = [f"Batch {number}: {fault}." for number, fault in run.faults] + run.notes
    if not run.is_verified:
        notes.append("The table was not verified.")
    return "\n\n".join([heading, table(["Measure", "Value", "Details"], rows), "\n".join(notes)])


def panel(title: str, points: Mapping[int, Mapping[str, float]], faults: Sequence[int]) -> list[str]:
    """One line for each name, over the number of batches."""
    names = list(dict.fromkeys(name for values in points.values() for name in values))
    highest = max((value for values in points.values() for value in values.values()), default=0) or 1
    magnitude = 10 ** math.floor(math.log10(highest))
    top = math.ceil(highest / magnitude) * magnitude
    batch_width = PLOT_WIDTH / max(points)
    parts = [f'<text y="-14" font-weight="bold">{escape(title)}{"" if names else ": not measured"}</text>']
    for share in (0, 0.5, 1):
        y = PLOT_HEIGHT * (1 - share)
        batch = int(max(points) * share)
        parts.append(f'<path d="M0 {y}H{PLOT_WIDTH}" stroke="#d5dadd"/>')
        parts.append(f'<text x="-6" y="{y + 4}" text-anchor="end">{top * share:,g}</text>')
        parts.append(f'<text x="{batch * batch_width:.0f}" y="{PLOT_HEIGHT + 16}" text-anchor="middle">{batch}</text>')
    parts.append(f'<text x="{PLOT_WIDTH / 2}" y="{PLOT_HEIGHT + 31}" text-anchor="middle">batches</text>')
    for batch in faults:
        parts.append(f'<path d="M{batch * batch_width:.1f} 0V{PLOT_HEIGHT}" stroke="#555" stroke-dasharray="3 3"/>')
    for index, (name, color) in enumerate(zip(names, cycle(COLORS), strict=False)):
        line = " ".join(
            f"{batch * batch_width:.1f},{PLOT_HEIGHT * (1 - values.get(name, 0) / top):.1f}"
            for batch, values in points.items()
        )
        parts.append(f'<polyline points="{line}" fill="none" stroke="{color}" stroke-width="1.5"/>')
        parts.append(f'<text x="{PLOT_WIDTH + 10}" y="{8 + index * 15}" fill="{color}">{escape(name)}</text>')
    return parts


def plot(run: Measurements) -> str:
    """Each point covers the batches since the previous sample."""

    def rates(select: Callable[[Costs], Mapping[str, float]], scale: float) -> dict[int, dict[str, float]]:
        points = {}
        for start, end in pairwise(run.samples):
            changes = (end.batches - start.batches) * run.shape.events
            points[end.batches] = divided(select(end.costs.since(start.costs)), changes / scale)
        return points

    latencies = {}
    for start, end in pairwise(run.samples):
        window = run.latencies[start.batches : end.batches]
        latencies[end.batches] = {"maximum": max(window), "median": float(np.median(window))}
    state = {sample.batches: {"dead rows": sample.dead_fraction * 100} for sample in run.samples}
    for sample in run.samples:
        if sample.rewritten is not None:
            state[sample.batches]["load rewritten"] = sample.rewritten * 100
    panels = {
        "CPU µs per change": rates(lambda costs: costs.cpu_seconds, 1e6),
        "Bytes written per change": rates(lambda costs: costs.written_bytes, 1),
        "Requests per 1,000 changes": rates(lambda costs: costs.requests, 1000),
        "Elapsed seconds of a batch": latencies,
        "Peak memory (MiB)": {sample.batches: sample.costs.peak_mib for sample in run.samples},
        "Share of the table (%)": state,
        "Live files": {sample.batches: {"files": float(sample.files)} for sample in run.samples},
    }
    size = f'width="{2 * PANEL_WIDTH}" height="{math.ceil(len(panels) / 2) * PANEL_HEIGHT}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">']
    parts.append(f'<rect {size} fill="white"/>')
    for index, (title, points) in enumerate(panels.items()):
        parts.append(f'<g transform="translate({index % 2 * PANEL_WIDTH + 60},{index // 2 * PANEL_HEIGHT + 36})">')
        parts += [*panel(title, points, [number for number, _ in run.faults]), "</g>"]
    if run.faults:
        parts.append(f'<text x="{2 * PANEL_WIDTH - 8}" y="14" text-anchor="end">dashed: node killed or added</text>')
    return "\n".join([*parts, "</svg>\n"])
