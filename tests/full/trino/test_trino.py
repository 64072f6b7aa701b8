"""Trino's Delta Lake connector, with its default settings, returns the rows that the events determine."""

import json
import random
import shutil
from pathlib import Path

import pytest
from support.aged_table import AgedTable
from trino_rig import running_trino

ROWS = 40_000
KEYS = {"long": lambda number: number, "string": lambda number: f"key-{number:06}"}


@pytest.fixture(scope="module")
def trino(tmp_path_factory, free_port, eventually):
    with running_trino(tmp_path_factory.mktemp("trino"), free_port(), eventually) as trino:
        yield trino


def load(cli, kind):
    """Creates a table whose first file has many pages and a deletion vector. Returns its versions by key."""
    key = KEYS[kind]
    schema = [{"name": "id", "type": kind}, {"name": "n", "type": "long"}, {"name": "op", "type": "string"}]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": ["n"], "schema": schema, "apply_as_deletes": "op = 'd'"})
    expected = {}
    for version, (op, step) in enumerate([("c", 1), ("d", 97), ("u", 89)]):
        keys = [key(number) for number in range(0, ROWS, step)]
        cli.apply("t", [{"id": value, "n": version, "op": op} for value in keys])
        expected |= dict.fromkeys(keys, None if op == "d" else version)
    log = "".join(path.read_text() for path in Path(cli.location("t"), "_delta_log").glob("*.json"))
    assert '"deletionVector":{' in log
    return sorted([value, version] for value, version in expected.items() if version is not None)


@pytest.mark.parametrize("kind", KEYS)
def test_key_filters_return_the_right_rows(cli, trino, kind):
    expected, key = load(cli, kind), KEYS[kind]
    trino.sql(f"CALL system.register_table('lake', 'by_{kind}', 'file://{cli.location('t')}')")

    def select(condition):
        return trino.sql(f"SELECT id, n FROM by_{kind} WHERE {condition} ORDER BY id")

    assert select("true") == expected
    assert trino.sql(f"SELECT count(*) FROM by_{kind}") == [[len(expected)]]
    for first, last in [(0, 300), (17_000, 17_500), (ROWS - 300, ROWS)]:
        low, high = key(first), key(last)
        assert select(f"id BETWEEN {low!r} AND {high!r}") == [row for row in expected if low <= row[0] <= high]
    # A deleted key, an updated key, an untouched key, and one that was deleted and then written again.
    points = [key(number) for number in (97 * 300, 89 * 300, 30_001, 97 * 89 * 4)]
    for keys in [*([point] for point in points), points]:
        assert select(f"id IN ({', '.join(map(repr, keys))})") == [row for row in expected if row[0] in keys]


@pytest.mark.parametrize(
    ("kind", "suffix", "literal"),
    [
        ("date", "", "DATE '2026-03-02'"),
        ("timestamp", "T10:00:00Z", "TIMESTAMP '2026-03-02 10:00:00 UTC'"),
        ("timestamp_ntz", "T10:00:00", "TIMESTAMP '2026-03-02 10:00:00'"),
    ],
)
def test_time_filters_return_the_right_rows(cli, trino, kind, suffix, literal):
    schema = [{"name": "id", "type": "long"}, {"name": "n", "type": "long"}, {"name": "seen", "type": kind}]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "n", "schema": schema})
    for day in (1, 2, 3):
        cli.apply("t", [{"id": day, "n": 1, "seen": f"2026-03-0{day}{suffix}"}])
    trino.sql(f"CALL system.register_table('lake', 'by_{kind}', 'file://{cli.location('t')}')")
    assert trino.sql(f"SELECT id FROM by_{kind} WHERE seen >= {literal} ORDER BY id") == [[2], [3]]


def test_a_timestamp_ntz_key_without_bounds_can_be_filtered(cli, trino):
    schema = [{"name": "id", "type": "long"}, {"name": "seen", "type": "timestamp_ntz"}]
    properties = {"statistics.timestamp_ntz": "false"}
    cli.create({"name": "t", "mode": "insert_only", "keys": ["seen"], "schema": schema, "properties": properties})
    cli.apply("t", [{"id": day, "seen": f"2026-03-0{day}T10:00:00"} for day in (1, 2, 3)])
    trino.sql(f"CALL system.register_table('lake', 'by_ntz_key', 'file://{cli.location('t')}')")
    assert trino.sql("SELECT id FROM by_ntz_key WHERE seen > TIMESTAMP '2026-03-03 00:00:00'") == [[3]]


@pytest.mark.parametrize("layout", ["partition_by", "cluster_by"])
def test_day_filters_find_rows_that_moved(cli, trino, layout):
    columns = {"id": "string", "n": "long", "day": "long", "note": "string"}
    schema = [{"name": name, "type": kind} for name, kind in columns.items()]
    cli.create({"name": "t", "keys": ["id"], "sequence_by": "n", "schema": schema, layout: ["day"]})
    dice = random.Random(1)
    rows = {}
    for version in range(8):
        moved = {f"key-{number}": dice.randrange(60) for number in range(0, ROWS, 101 - version if version else 1)}
        notes = (dice.randbytes(250).hex() for _ in moved)
        cli.apply("t", [{"id": key, "n": version, "day": day, "note": next(notes)} for key, day in moved.items()])
        rows |= {key: (version, day) for key, day in moved.items()}
    trino.sql(f"CALL system.register_table('lake', '{layout}', 'file://{cli.location('t')}')")

    assert cli.json("table", "describe", "t")["files"] > 8
    for first, last in [(0, 59), (0, 0), (20, 26), (59, 59)]:
        # Trino 434 fails to select a partition column of any table with deletion vectors, but it can filter on one.
        found = trino.sql(f"SELECT id, n FROM {layout} WHERE day BETWEEN {first} AND {last} ORDER BY id")
        assert found == sorted([key, version] for key, (version, day) in rows.items() if first <= day <= last)


def test_a_checkpoint_with_one_remove_for_each_object_is_read(cli, trino):
    """This release of Trino has no time travel, so each version is registered as a table whose log ends there."""
    table = AgedTable(cli)
    for version, expected in table.versions.items():
        copy = shutil.copytree(table.location, cli.cwd / f"version-{version}")
        log = copy / "_delta_log"
        (log / "_last_checkpoint").unlink()
        for path in log.glob("0*"):
            if int(path.name[:20]) > version:
                path.unlink()
        if checkpoints := sorted(log.glob("*.checkpoint.parquet")):
            hint = {"version": int(checkpoints[-1].name[:20]), "size": 1}
            (log / "_last_checkpoint").write_text(json.dumps(hint))
        trino.sql(f"CALL system.register_table('lake', 'aged_{version}', '{copy.as_uri()}')")
        assert trino.sql(f"SELECT id, seq FROM aged_{version} ORDER BY id") == [list(row) for row in expected]
