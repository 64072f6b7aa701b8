"""Measurements as Markdown."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from harness.cluster.measure import Measurement, Phase
from harness.report import shown, table

MIB = 1 << 20
IO_NOTE = (
    "Bytes read and written are `rchar` and `wchar` of /proc/PID/io. They omit mapped files and most bytes received\n"
    "from sockets. SeaweedFS's own CPU time is not counted."
)
CURVE_NOTE = (
    "Each cell is the speed-up, and in parentheses the CPU time of all processes relative to the embedded process.\n"
    "The speed-up is the embedded CPU time divided by the sum, over the phases, of the busiest process's CPU time.\n"
    "It is an upper bound, because it omits waiting for the network and the store. A slow worker's CPU time counts\n"
    "ten times."
)


def processes(measurement: Measurement) -> str:
    rows = [
        [name, usage.cpu_seconds, round(usage.peak_mib), usage.bytes_read / MIB, usage.bytes_written / MIB]
        for name, usage in measurement.usage.items()
    ]
    return table(["Process", "CPU (s)", "Peak (MiB)", "Read (MiB)", "Written (MiB)"], rows)


def phases(measurement: Measurement) -> str:
    """One row for all phases of a name."""
    by_name: dict[str, list[Phase]] = defaultdict(list)
    for phase in measurement.phases:
        by_name[phase.name].append(phase)
    rows = [
        [
            name if len(runs) == 1 else f"{name} ({len(runs)} times)",
            ", ".join(dict.fromkeys(run.busiest for run in runs)),
            sum(run.seconds for run in runs),
            sum(run.total_cpu_seconds for run in runs),
        ]
        for name, runs in by_name.items()
    ]
    return table(["Phase", "Busiest process", "Its time (s)", "CPU of all processes (s)"], rows)


def print_details(title: str, measurement: Measurement, baseline: Measurement | None = None) -> None:
    facts = f"{shown(measurement.cpu_seconds())} s of CPU time, {shown(measurement.wall_seconds)} s of wall time."
    if baseline:
        facts += f" Speed-up and relative CPU time: {scaling(measurement, baseline)}."
    if kill := measurement.kill:
        facts += f" Killed {kill.worker} after {shown(kill.wall_seconds)} s, in the phase {kill.phase}."
    parts = [f"### {title}", facts, processes(measurement)]
    if len(measurement.usage) > 1:
        parts.append(phases(measurement))
    print(*parts, sep="\n\n", end="\n\n", flush=True)


def scaling(measurement: Measurement, baseline: Measurement) -> str:
    embedded = baseline.cpu_seconds()
    return f"{embedded / measurement.critical_seconds():.2f} ({measurement.cpu_seconds() / embedded:.2f})"


def curve(title: str, baselines: Mapping[str, Measurement], clusters: Mapping[str, Mapping[str, Measurement]]) -> str:
    """A row for each workload of `baselines`, and a column for each cluster."""
    rows: list[Sequence[object]] = []
    for workload, baseline in baselines.items():
        cells = [scaling(runs[workload], baseline) if workload in runs else None for runs in clusters.values()]
        rows.append([workload, baseline.cpu_seconds(), *cells])
    return table([title, "Embedded CPU (s)", *clusters], rows)
