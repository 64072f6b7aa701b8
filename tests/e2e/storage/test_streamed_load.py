"""A sorted Parquet load is merged while it is read. Whether that works out or not, the table is the same."""

import json
from pathlib import Path

import deltalake
import duckdb
import pyarrow.parquet as pq
import pytest

ROWS = 120_000
SPEC = {
    "name": "t",
    "keys": ["id"],
    "sequence_by": "seq",
    "apply_as_deletes": "op = 'D'",
    "apply_as_truncates": "op = 'T'",
    "maintenance": "manual",
}
STREAMED = "streamed the first load"


def export(cli, name, start, end, *, id="n", seq="1", op="'U'", more=""):
    query = f"SELECT {id} AS id, {seq} AS seq, {op} AS op, n AS value {more} FROM range({start}, {end}) t(n) ORDER BY n"
    (cli.cwd / "in").mkdir(exist_ok=True)
    pq.write_table(duckdb.sql(query).to_arrow_table(), cli.cwd / "in" / name, row_group_size=10_000)


def load(cli, spec, *options, code=0):
    """Returns the result and the log."""
    cli.create(spec)
    env = {"TIDEGATE_LOG": "tidegate_apply::load=debug", "RAYON_NUM_THREADS": "2"}
    done = cli.run("apply", "t", "in", "-o", "json", *options, env=env, code=code)
    return json.loads(done.stdout or "null"), done.stderr


def assert_table(cli, values):
    """The table has rows with these values, a matching index, and no data file that its log does not name."""
    (found,) = cli.json("sql", "SELECT count(*) AS n, sum(value) AS total FROM t")
    assert (found["n"], found["total"]) == (len(values), sum(values))
    cli.run("verify", "t", "--index")
    location = Path(cli.location("t"))
    stored = {path.name for path in location.iterdir() if path.is_file()}
    assert stored == {Path(uri).name for uri in deltalake.DeltaTable(location).file_uris()}


def test_deletes_rejects_and_an_empty_file_are_streamed(cli):
    export(cli, "a.parquet", 0, 70_000, op="if(n % 1000 = 1, 'D', 'U')")
    export(cli, "b.parquet", 0, 0)
    export(cli, "c.parquet", 70_000, ROWS, seq="if(n % 1000 = 2, NULL, 2)")
    result, log = load(cli, SPEC | {"on_invalid": "quarantine"})
    assert STREAMED in log
    assert (result["events"], result["inserted"], result["quarantined"]) == (ROWS, ROWS - 120, 50)
    assert_table(cli, [n for n in range(ROWS) if n % 1000 != (1 if n < 70_000 else 2)])
    assert cli.apply("t", [{"id": 1, "seq": 0, "op": "U"}])["late"] == 1


@pytest.mark.parametrize(
    "spec, options",
    [
        (SPEC | {"stored_as_scd_type": 2, "apply_as_truncates": None}, []),
        ({"name": "t", "mode": "snapshot", "keys": ["id"], "maintenance": "manual"}, ["--snapshot-version", 1]),
    ],
    ids=["history", "snapshot"],
)
def test_other_kinds_of_table_are_streamed(cli, spec, options):
    export(cli, "a.parquet", 0, ROWS)
    assert STREAMED in load(cli, spec, *options)[1]
    assert_table(cli, range(ROWS))


@pytest.mark.parametrize("repeated", [60_000, 110_000], ids=["between lanes", "within a lane"])
def test_a_key_in_two_row_groups_is_merged_once(cli, repeated):
    export(cli, "a.parquet", 0, ROWS, id=f"if(n = {repeated}, n - 1, n)", seq=f"if(n = {repeated}, 2, 1)")
    _, log = load(cli, SPEC)
    assert "the keys do not ascend" in log and STREAMED not in log
    assert_table(cli, [n for n in range(ROWS) if n != repeated - 1])


def test_a_late_truncate_removes_earlier_rows(cli):
    export(cli, "a.parquet", 0, ROWS, seq="n", op="if(n = 115000, 'T', 'U')")
    _, log = load(cli, SPEC)
    assert "the rules of the merge" in log and STREAMED not in log
    assert_table(cli, range(115_001, ROWS))


def test_a_column_of_the_last_file_is_added(cli):
    export(cli, "a.parquet", 0, 110_000)
    export(cli, "b.parquet", 110_000, ROWS, more=", 'x' AS note")
    types = {"id": "long", "seq": "integer", "op": "string", "value": "long"}
    _, log = load(cli, SPEC | {"schema": [{"name": name, "type": kind} for name, kind in types.items()]})
    assert log.index("the rules of the merge") < log.index(STREAMED)
    assert_table(cli, range(ROWS))
    assert cli.json("sql", "SELECT count(note) AS n FROM t") == [{"n": 10_000}]


def test_overlapping_footers_rule_it_out_before_reading(cli):
    export(cli, "a.parquet", 0, ROWS)
    export(cli, "b.parquet", ROWS, ROWS + 1, id="0::BIGINT", seq="2")
    assert "the key ranges of the sources do not ascend" in load(cli, SPEC)[1]
    assert_table(cli, range(1, ROWS + 1))


def test_the_first_invalid_record_is_reported(cli):
    export(cli, "a.parquet", 0, ROWS, seq="if(n IN (55000, 60001), NULL, 1)")
    _, log = load(cli, SPEC, code=1)
    error = log[log.index("error[NULL_SEQUENCE]") :]
    assert "55001" in error and "60002" not in error
    assert cli.json("table", "describe", "t")["version"] == 0
