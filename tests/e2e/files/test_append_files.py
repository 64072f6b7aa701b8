"""In an append table, a file is a redelivery only if it equals or extends an earlier one of its name."""

import json
import shutil
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

SPEC = {"name": "t", "mode": "append", "schema": [{"name": "n", "type": "integer"}], "on_invalid": "quarantine"}


def deliver(cli, *files):
    """Applies files that share a name as one batch, and returns the number of new rows."""
    cli.files += 1
    paths = [cli.write(f"{day}/part-0.jsonl", [{"n": n} for n in numbers]) for day, numbers in enumerate(files)]
    return cli.apply("t", *paths, "--batch-id", cli.files)["inserted"]


@pytest.mark.core
def test_only_equal_or_extended_files_are_redeliveries(any_cli):
    any_cli.create(SPEC)
    files = [[1, 2], [1, 3], [1, 2, 4, 9], [1]]
    assert [deliver(any_cli, file) for file in files] == [2, 2, 2, 1]
    assert [deliver(any_cli, file) for file in files] == [0, 0, 0, 0]


def test_files_of_one_name_in_dated_directories_are_different(cli):
    cli.create(SPEC)
    assert [deliver(cli, [1, 2, 4], [1, 3], [1, 2], [1, 3]) for _ in range(2)] == [9, 0]


def test_a_rejected_record_can_be_corrected(cli):
    cli.create(SPEC)
    assert [deliver(cli, [1, 2, third, 4]) for third in ("x", 3)] == [3, 1]


def test_a_correction_does_not_double_a_replayed_record(cli):
    cli.create(SPEC)
    assert deliver(cli, [1, 2**40, "x", 4]) == 2
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(SPEC).replace("integer", "long"))
    cli.run("rejects", "replay", "t")
    corrected = cli.write("0/part-0.jsonl", [{"n": n} for n in (1, 2**40, 3, 4)])
    assert "CHANGED_FILE" in cli.fails("apply", "t", corrected)
    cli.run("sql", "DELETE FROM t WHERE n > 0")
    cli.apply("t", corrected)
    assert [row["n"] for row in cli.rows("t")] == [1, 2**40, 3, 4]


def test_a_table_without_file_histories_recovers_them_from_its_rows(cli):
    cli.create(SPEC)
    deliver(cli, [1, 2])
    copy = Path(shutil.copytree(cli.location("t"), cli.cwd / "other/lake/t"))
    commit = copy / "_delta_log" / f"{1:020}.json"
    assert "tidegate.files" in commit.read_text()
    commit.write_text("".join(line for line in commit.read_text().splitlines(True) if "tidegate.files" not in line))
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / "other")
    cli.run("table", "adopt", copy)
    assert [deliver(cli, file) for file in ([1, 3], [1, 2], [1, 2, 4])] == [2, 0, 1]


def test_a_file_must_match_some_column(cli):
    cli.create(SPEC)
    pq.write_table(pa.table({"other": [1]}), cli.cwd / "a.parquet")
    for path in ["a.parquet", cli.write("b.csv", "1,2\n3,4\n"), cli.write("c.jsonl", [{"other": 1}])]:
        assert "matches a column" in cli.fails("apply", "t", path)


def test_a_file_with_a_few_earlier_records_warns_and_an_unrelated_or_extended_one_does_not(cli):
    cli.create(SPEC)
    for files, expected in [([[1, 2, 3], [1, 2, 3, 4], [7, 8, 9]], []), ([[0, 7]], ["FILE_NAME_REUSED"])]:
        for file in files:
            deliver(cli, file)
        assert [own["code"] for own in cli.json("table", "describe", "t")["warnings"]] == expected


@pytest.mark.parametrize(
    ("kind", "value", "before", "after"),
    [
        ("timestamp", 1_700_000_000, {"encoding": "epoch_s"}, {"encoding": "epoch_ms"}),
        ("date", "01/02/2026", {"format": "%d/%m/%Y"}, {"format": "%m/%d/%Y"}),
        ("integer", None, {"default": 1}, {"default": 2}),
    ],
)
def test_a_redelivery_is_recognized_after_a_column_is_decoded_differently(cli, kind, value, before, after):
    def spec(options):
        return SPEC | {"schema": [*SPEC["schema"], {"name": "c", "type": kind} | options]}

    cli.create(spec(before))
    path = cli.write("a.jsonl", [{"n": 1} | ({"c": value} if value else {})])
    assert cli.apply("t", path)["inserted"] == 1
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(spec(after)))
    assert cli.apply("t", path, "--batch-id", "again")["inserted"] == 0
