"""Scripts whose results `tests/full/spark-merge/run` takes from Delta for Spark.

Each file `scripts_SUITE.py` has `SCRIPTS`, a list of statements for each name. A script starts in an empty schema and a
new session, and stops at its first error. Its result in `scripts_SUITE.json` has the rows of the table `t`, if that
exists, and the number and error class of the statement that failed.
"""

import importlib
import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).parent
SUITES = sorted(path.stem for path in DIRECTORY.glob("scripts_*.py"))


def scripts_of(suite: str) -> dict[str, list[str]]:
    return importlib.import_module(suite).SCRIPTS


def results_file(suite: str) -> Path:
    return DIRECTORY / f"{suite}.json"


def comparable(rows: Iterable[Mapping[str, Any]]) -> list[Any]:
    """The rows as JSON values, in an order that does not depend on the engine."""
    return [json.loads(text) for text in sorted(json.dumps(row, default=str) for row in rows)]
