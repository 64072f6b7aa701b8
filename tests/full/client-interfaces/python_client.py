"""python_client.py RELEASED CURRENT: compares the Python client in two checkouts."""

import sys
from collections.abc import Iterator
from pathlib import Path

import griffe

# Pipeline files get instances of these classes, although no public module exports them. They construct none.
PIPELINE_CLASSES = [
    "pipelines._dbutils.Conf",
    "pipelines._dbutils.DbUtils",
    "pipelines._definitions.Definitions",
    "pipelines._frame.DataFrame",
    "pipelines._grouped.GroupedData",
    "pipelines._missing.NaFunctions",
    "pipelines._reader.Reader",
    "pipelines._session.Session",
]


def load(checkout: str) -> griffe.Object | griffe.Alias:
    sources = Path(checkout, "crates/client/python/src")
    return griffe.load("tidegate", search_paths=[sources], try_relative_path=False, allow_inspection=False)


def is_added_field(breakage: griffe.Breakage) -> bool:
    return (
        breakage.kind is griffe.BreakageKind.PARAMETER_ADDED_REQUIRED
        and breakage.obj.name == "__init__"
        and breakage.obj.parent is not None
        and "dataclass" in breakage.obj.parent.labels
    )


def breakages(released: str, current: str) -> Iterator[griffe.Breakage]:
    old = load(released)
    new = load(current)
    yield from (found for found in griffe.find_breaking_changes(old, new) if not is_added_field(found))
    for name in PIPELINE_CLASSES:
        yield from (
            found for found in griffe.find_breaking_changes(old[name], new[name]) if found.obj.name != "__init__"
        )


if __name__ == "__main__":
    sys.exit("\n".join(found.explain() for found in breakages(*sys.argv[1:])) or None)
