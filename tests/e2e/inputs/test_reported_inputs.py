"""Inputs rebuilt from bug reports, one directory each in tests/inputs.

`spec.yaml` creates the table, and the entries named `1-…`, `2-…` are its batches; for a snapshot table, the number is
the version. `note.md` gives the origin of the case. `expected.json` holds the final rows, or an object with:

- `rows`, and optionally `feed`;
- `warnings`: the codes of all warnings. Without it, there must be none;
- `error`: the `code` with which the last batch fails, and the `text` of its cause or remedy.

A case without a spec names its `table`. Its steps are SQL files or directories that land, also for a `pipeline.yaml`.
Its `error` is that of the last SQL file. Without `rows`, the table must not exist.
"""

import base64
import datetime
import json
import re
import shutil
from decimal import Decimal
from pathlib import Path

import pytest

INPUTS = Path(__file__).parents[2] / "inputs"
CASES = sorted(spec.parent for spec in INPUTS.glob("*/spec.yaml"))
CASES_WITHOUT_SPEC = sorted({file.parent for file in INPUTS.glob("*/expected.json")} - set(CASES))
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
    return type(expected) is type(found) and expected == found


def assert_rows(expected, found, reader):
    remaining = normalized(found)
    for row in normalized(expected):
        equal = [other for other in remaining if all(matches(value, other[name]) for name, value in row.items())]
        assert equal, f"{reader}: expected {row} in {found}"
        remaining.remove(equal[0])
    assert not remaining, reader


def batches_of(case):
    """The arguments of `apply` for each batch."""
    is_snapshot = re.search(r"^mode: snapshot", (case / "spec.yaml").read_text(), re.M)
    return [
        sorted(case.glob(f"{number}-*")) + (["--snapshot-version", number] if is_snapshot else [])
        for number in sorted({path.name[0] for path in case.glob("[0-9]-*")})
    ]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
@pytest.mark.core
def test_input_gives_the_expected_table(case, cli, other_readers):
    expected = json.loads((case / "expected.json").read_text())
    expected = {"rows": expected} if isinstance(expected, list) else expected
    table = cli.json("table", "create", "-f", case / "spec.yaml")["table"]
    batches = batches_of(case)
    failing = batches.pop() if "error" in expected else None
    results = [cli.json("apply", table, *arguments) for arguments in batches]
    warnings = {warning["code"] for result in results for warning in result.get("warnings", [])}
    assert sorted(warnings) == expected.get("warnings", [])
    if failing:
        before = cli.json("read", table)
        error = " ".join(cli.fails("apply", table, *failing, code=None).split())
        assert f"error[{expected['error']['code']}]" in error and expected["error"]["text"] in error, error
        assert cli.json("read", table) == before
    assert_rows(expected["rows"], cli.json("read", table), "tidegate")
    if "feed" in expected:
        changes = cli.json("changes", table, "--from", 1)
        assert_rows(expected["feed"], [row for row in changes if row["_change_type"] != "update_preimage"], "feed")
    for reader, rows in other_readers(cli.location(table)).items():
        assert_rows(expected["rows"], rows, reader)


@pytest.mark.parametrize("case", CASES_WITHOUT_SPEC, ids=lambda case: case.name)
@pytest.mark.core
def test_statements_or_a_pipeline_give_the_expected_table(case, cli, other_readers):
    expected = json.loads((case / "expected.json").read_text())
    steps = sorted(case.glob("[0-9]-*"))
    for step in steps:
        if "error" in expected and step == steps[-1]:
            error = " ".join(cli.fails("sql", "-f", step, code=None).split())
            assert f"error[{expected['error']['code']}]" in error and expected["error"]["text"] in error, error
        elif step.suffix == ".sql":
            cli.run("sql", "-f", step)
        else:
            shutil.copytree(step, cli.cwd / "landing", dirs_exist_ok=True)
        if step.is_dir() and (case / "pipeline.yaml").exists():
            cli.run("pipeline", "run", "-f", shutil.copy(case / "pipeline.yaml", cli.cwd), "--once")
    if "rows" not in expected:
        assert "TABLE_NOT_FOUND" in cli.fails("read", expected["table"], code=None)
        return
    assert_rows(expected["rows"], cli.json("read", expected["table"]), "tidegate")
    for reader, rows in other_readers(cli.location(expected["table"])).items():
        assert_rows(expected["rows"], rows, reader)
