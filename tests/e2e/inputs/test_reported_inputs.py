"""Inputs rebuilt from bug reports, one directory each in tests/inputs.

`spec.yaml` creates the table, and the entries named `1-…`, `2-…` are its batches. `expected.json` holds the final
rows, or an object with `rows`, optionally `feed`, and `or_refused`, the pattern of an error that is also correct.
A value `{"any": […]}` has several correct forms. `note.md` gives the origin of the case.
"""

import base64
import datetime
import json
import re
from decimal import Decimal
from pathlib import Path

import pytest

CASES = sorted(spec.parent for spec in (Path(__file__).parents[2] / "inputs").glob("*/spec.yaml"))
TIMESTAMP = re.compile(r"(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]00:?00)?")


def normalized(value):
    match value:
        case dict():
            return {name: normalized(field) for name, field in value.items()}
        case list() | tuple():
            return [normalized(item) for item in value]
        case bytes():
            return base64.b64encode(value).decode()
        case Decimal():
            return format(value, "f")
        case datetime.date():
            return normalized(value.isoformat())
        case str() if parts := TIMESTAMP.fullmatch(value):
            return f"{parts[1]}T{parts[2]}.{(parts[3] or '').ljust(6, '0')[:6]}"
    return value


def matches(expected, found):
    if isinstance(expected, dict) and set(expected) == {"any"}:
        return any(matches(option, found) for option in expected["any"])
    return type(expected) is type(found) and expected == found


def assert_rows(expected, found, reader):
    remaining = normalized(found)
    for row in normalized(expected):
        equal = [other for other in remaining if all(matches(value, other[name]) for name, value in row.items())]
        assert equal, f"{reader}: expected {row} in {found}"
        remaining.remove(equal[0])
    assert not remaining, reader


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_input_gives_the_expected_table(case, cli, other_readers):
    expected = json.loads((case / "expected.json").read_text())
    expected = {"rows": expected} if isinstance(expected, list) else expected
    table = cli.json("table", "create", "-f", case / "spec.yaml")["table"]
    for number in sorted({path.name[0] for path in case.glob("[0-9]-*")}):
        before = cli.json("read", table)
        done = cli.run("apply", table, *sorted(case.glob(f"{number}-*")), code=None)
        if done.returncode:
            assert "or_refused" in expected, done.stderr
            assert re.search(expected["or_refused"], " ".join(done.stderr.split()), re.I), done.stderr
            assert cli.json("read", table) == before
            return
    assert_rows(expected["rows"], cli.json("read", table), "tidegate")
    if "feed" in expected:
        changes = cli.json("changes", table, "--from", 1)
        assert_rows(expected["feed"], [row for row in changes if row["_change_type"] != "update_preimage"], "feed")
    for reader, rows in other_readers(cli.location(table)).items():
        assert_rows(expected["rows"], rows, reader)
