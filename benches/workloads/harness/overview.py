"""The table at the start of docs/benchmarks.md and the README's headline, derived from the figures on that page."""

import re
import sys
import textwrap
from dataclasses import dataclass

COPY = "Copy from PostgreSQL"
BATCH = "A batch that changes 0.1% of the orders"
QUERIES = "DuckDB's 22 queries"
PARTITIONED = "Tidegate, `partition_by: [day]`"
PARTITIONED_PEERS = {"delta-rs": "delta-rs 1.8, partitioned", "Paimon": "Paimon 2.1, partitioned"}
LOOKUP = "aged, `GetRows`"
README_WIDTH = 150


@dataclass
class Section:
    """The text below a heading, up to the next one."""

    heading: str
    text: str

    @classmethod
    def of(cls, page: str, heading: str) -> Section:
        found = re.search(rf"(?ms)^#+ {re.escape(heading)}\n(.*?)(?=^#|\Z)", page)
        if not found:
            sys.exit(f"docs/benchmarks.md: expected the heading {heading!r}")
        return cls(heading, found[1])

    def match(self, pattern: str) -> str:
        found = re.search(pattern, self.text)
        if not found:
            sys.exit(f"docs/benchmarks.md: expected {pattern!r} under {self.heading!r}; record the whole workload")
        return found[1]

    def figure(self, *labels: str, column: int = 0) -> float:
        """A number of the first row that starts with the labels. `column` counts from the cell after them."""
        start = re.escape("".join(f"| {label} " for label in labels))
        return float(self.match(rf"(?m)^{start}(?:\|[^|\n]*){{{column}}}\| ([\d,.]+) ").replace(",", ""))

    def ratio(self, label: str) -> float:
        """Tidegate's figure divided by the peer's, which is in the next column."""
        return self.figure(label) / self.figure(label, column=1)

    def machine(self) -> str:
        return self.match(r"Profile \S+, (\d+ cores \(.*?\))\.")

    def link(self, text: str) -> str:
        return f"[{text}](#{self.heading.lower().replace(' ', '-')})"


def results(page: str) -> tuple[list[str], list[list[object]]]:
    """The header and the rows."""
    headings = ["TPC-H", "Table shapes", "A fact table", "Lookups", "SQL"]
    tpch, shapes, facts, lookups, sql = (Section.of(page, heading) for heading in headings)
    stream, lookup = facts.figure(PARTITIONED), lookups.figure(LOOKUP, "1")
    rows = [
        (tpch, BATCH, "delta-rs", tpch.ratio(BATCH)),
        (tpch, COPY, "apitap and delta-rs", tpch.ratio(COPY)),
        (tpch, "DuckDB's queries of the written tables", "delta-rs", tpch.ratio(QUERIES)),
        *(
            (shapes, label, "delta-rs", shapes.ratio(label))
            for label in ("A quarter of the rows change, from Parquet", "Unsorted first load from CSV")
        ),
        *(
            (facts, "A stream into daily partitions", peer, stream / facts.figure(label))
            for peer, label in PARTITIONED_PEERS.items()
        ),
        (lookups, "A read by key", "DuckDB", lookup / lookups.figure("aged, DuckDB", "1")),
        (lookups, "A read by key", "PostgreSQL", lookup / lookups.figure("PostgreSQL", "1")),
        (sql, "TPC-H's queries in Tidegate's SQL", "DuckDB", sql.ratio("TPC-H's queries")),
    ]
    header = ["Workload", "Compared with", "Tidegate's CPU time, relative to it"]
    return header, [[section.link(title), peer, f"{ratio:#.2g}".rstrip(".")] for section, title, peer, ratio in rows]


def thousands(rate: float) -> str:
    return f"{round(rate, -3):,.0f}"


def headline(page: str) -> str:
    headings = ["TPC-H", "A fact table", "Lookups", "A billion rows"]
    tpch, facts, lookups, billion = (Section.of(page, heading) for heading in headings)
    copied, applied = (thousands(tpch.figure(f"Tidegate's {phase}", column=1)) for phase in ("copy", "backlog"))
    scale = tpch.match(r"at scale ([\d.]+)")
    stream = facts.figure(PARTITIONED) / min(map(facts.figure, PARTITIONED_PEERS.values()))
    own, duckdb, postgres = (lookups.figure(label, "1") for label in (LOOKUP, "aged, DuckDB", "PostgreSQL"))
    batch = billion.match(r"batches of ([\d,]+) changes")
    caveat = ", although compaction falls behind at that rate" if "Compaction fell behind" in billion.text else ""
    items = [
        f"- On TPC-H at scale {scale}, a small batch takes **{tpch.ratio(BATCH):.1%} of the CPU time** of a `MERGE` in"
        " delta-rs, the Rust library for Delta Lake."
        f" DuckDB's queries take {tpch.ratio(QUERIES):.2f} times the CPU time that they take on delta-rs's tables.",
        f"- A PostgreSQL mirror of TPC-H copies **{copied} rows a second**. It applies a backlog of orders and line"
        f" items, which have 9 and 16 columns, at **{applied} changes a second**.",
        f"- On a table with **365 daily partitions**, a stream takes {stream:.0%} of the CPU time of the faster of"
        f" delta-rs and Apache Paimon. **A read by key** takes {own:.2g} ms of CPU time, against {duckdb:.0f} ms in"
        f" DuckDB and {postgres:.2g} ms in PostgreSQL.",
        f"- On **a billion rows** of four integers, a cluster on {billion.machine()} applies"
        f" **{thousands(billion.figure('Changes a second'))} changes a second** in batches of {batch}{caveat}.",
    ]
    lines = (textwrap.fill(item, README_WIDTH, subsequent_indent="  ", break_on_hyphens=False) for item in items)
    return "\n".join([f"With {tpch.machine()}:\n", *lines])
