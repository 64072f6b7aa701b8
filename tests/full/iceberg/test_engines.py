"""Each engine returns the rows, counts and filtered rows of the Delta table. All use their default settings."""

import decimal

import chdb.session
import daft
import polars
import pytest
from open_tables_rig import COLUMNS, TYPED, delta_rows, events, spec, typed_events
from page_rig import PAGE_COLUMNS, page_values
from pyiceberg.catalog import load_catalog
from spark_session import start_spark
from trino_rig import running_trino

ROWS = 20_000
TABLES = {
    "typed": {"columns": TYPED},
    "parts": {"partition_by": ["note"]},
    "versions": {"stored_as_scd_type": 2},
    "changed": {"columns": COLUMNS | {"old": "long"}},
    "pages": {"columns": COLUMNS | PAGE_COLUMNS},
}
# A range, and a deleted, an updated and an untouched key.
FILTERS = ["id >= 0", "id >= 17000 AND id <= 17500", f"id IN ({97 * 150}, {89 * 150}, 15001)"]
# These meet the bounds of columns that are not keys.
VALUE_FILTERS = {"typed": ["ratio >= 4999.5", "day = DATE '2026-03-03' AND id < 500"]}
SCALARS = {"typed": ["tiny", "price", "ratio"], "changed": ["new"], "pages": list(PAGE_COLUMNS)}


def page_events(ids, seq):
    return [event | page_values(event["id"]) for event in events(ids, seq)]


@pytest.fixture
def lake(serve, free_port, eventually):
    """A node whose tables have deletes from several publications, before and after a compaction."""
    address = f"127.0.0.1:{free_port()}"
    node = serve("--http", address)
    node.http = f"http://{address}"
    for name, fields in TABLES.items():
        node.create(spec(f"shop.{name}", iceberg_interval="1ms", maintenance="manual", **fields))
        make, table = {"typed": typed_events, "pages": page_events}.get(name, events), f"shop.{name}"
        node.apply(table, [event | {"note": f"n {event['id'] % 3}/é"} for event in make(range(ROWS), 1)])
        node.apply(table, make(range(0, ROWS, 83), 2))
        node.run("optimize", table, "--full")
        if name == "changed":
            node.run("table", "alter", table, "--drop-column", "old")
            node.run("table", "alter", table, "--add-column", "new", "string")
        node.apply(table, events(range(0, ROWS, 97), 3, "d"))
        node.apply(
            table, [event | ({"new": "x"} if name == "changed" else {}) for event in make(range(0, ROWS, 89), 4)]
        )
        node.apply(table, events(range(0, 900, 89), 5, "d"))
        eventually(lambda table=table: node.json("table", "describe", table)["iceberg"]["lag_versions"] == 0)
    return node


def plain(rows):
    """Rows without the differences between the engines' ways to return numbers."""

    def text(value):
        is_number = isinstance(value, int | float) or str(value).lstrip("-").replace(".", "").isdigit()
        return str(decimal.Decimal(str(value)).normalize() if is_number else value)

    return sorted([text(value) for value in row] for row in rows)


def compare(lake, query):
    """`query(table, columns, condition)` returns rows."""
    for name in TABLES:
        columns, table = ["id", "seq", "note", *SCALARS.get(name, [])], f"shop.{name}"
        for where in [*FILTERS, "note = 'n 1/é'", *VALUE_FILTERS.get(name, [])]:
            expected = delta_rows(lake, table, "--where", where, "--columns", ",".join(columns)).to_pylist()
            found = query(name, ", ".join(columns), f"WHERE {where}")
            assert plain(found) == plain(row.values() for row in expected), f"{name}: {where}"
        assert plain(query(name, "count(*)", "")) == plain([[lake.json("table", "describe", table)["rows"]]]), name


def connect(lake, name, engine):
    """The statements of `table connect`, without its comments."""
    text = lake.run("table", "connect", f"shop.{name}", "--engine", engine, "--catalog", lake.http).stdout
    lines = [line for line in text.splitlines() if not line.startswith("--")]
    return [statement.strip() for statement in "\n".join(lines).split(";") if statement.strip()]


def by_name(lake, name):
    return load_catalog("tidegate", type="rest", uri=f"{lake.http}/iceberg").load_table(f"shop.{name}")


def test_polars(lake):
    def query(name, columns, where):
        return polars.scan_iceberg(by_name(lake, name)).sql(f"SELECT {columns} FROM self {where}").collect().rows()

    compare(lake, query)


def test_daft(lake):
    def query(name, columns, where):
        rows = daft.sql(f"SELECT {columns} FROM t {where}", t=daft.read_iceberg(by_name(lake, name)))
        return [row.values() for row in rows.to_pylist()]

    compare(lake, query)


def test_clickhouse(lake, monkeypatch):
    # It reads local files only below its working directory.
    monkeypatch.chdir(lake.cwd)
    with chdb.session.Session() as session:

        def rows(statement):
            return [row.values() for row in session.query(statement, "ArrowTable").to_pylist()]

        def by_location(name, columns, where):
            return rows(f"SELECT {columns} FROM icebergLocal('{lake.location(f'shop.{name}')}') {where}")

        compare(lake, by_location)
        for statement in connect(lake, "parts", "clickhouse"):
            session.query(statement)
        compare(lake, lambda name, columns, where: rows(f"SELECT {columns} FROM tidegate.`shop.{name}` {where}"))


@pytest.mark.parametrize("mapping", ["none", "name"])
def test_spark_streams_an_append_table(cli, mapping):
    append = {"mode": "append", "keys": None, "sequence_by": None, "apply_as_deletes": None}
    cli.create(spec(column_mapping=mapping, **append))
    received, name = [], "note"

    def stream():
        rows = spark.readStream.format("iceberg").load(cli.location("t")).select("id", name)
        writer = rows.writeStream.foreachBatch(lambda batch, _: received.extend(map(tuple, batch.collect())))
        query = writer.option("checkpointLocation", str(cli.cwd / "checkpoint")).start()
        query.processAllAvailable()
        query.stop()

    with start_spark() as spark:
        for key in range(40):
            cli.apply("t", [{"id": key, "seq": 1, "op": "u", name: f"n{key}"}])
            if key == 25:
                cli.run("table", "alter", "t", "--rename-column", "note", name := "remark")
                cli.run("table", "alter", "t", "--drop-column", "op")
            if key in (3, 20, 39):
                stream()
                cli.run("optimize", "t", "--full")
                cli.run("vacuum", "t")
    assert sorted(received) == [(key, f"n{key}") for key in range(40)]


def test_spark(lake):
    with start_spark() as spark:
        for statement in connect(lake, "typed", "spark"):
            spark.sql(statement).collect()
        assert "ColumnarToRow" in spark.sql("EXPLAIN SELECT id, price FROM tidegate.shop.typed").first()[0]
        compare(
            lake,
            lambda name, columns, where: spark.sql(f"SELECT {columns} FROM tidegate.shop.{name} {where}").collect(),
        )
        nested = "SELECT place.point.y, tags, counts['a'] FROM tidegate.shop.typed WHERE id = 15001"
        assert [tuple(row) for row in spark.sql(nested).collect()] == [(None, None, None)]
        assert [tuple(row) for row in spark.sql(nested.replace("15001", "15002")).collect()] == [
            (1, ["t1", None], 15002)
        ]
        # Without deletes, Spark answers these from the bounds in the manifests.
        lake.create(spec("shop.times", TYPED, keys=["at"], iceberg_interval="1ms"))
        lake.apply("shop.times", typed_events([1, 2], 1))
        lake.run("optimize", "shop.times")
        bounds = spark.sql("SELECT min(at), max(at) FROM tidegate.shop.times").first()
        assert [time.microsecond for time in bounds] == [1, 2]
        with pytest.raises(Exception, match="does not support endpoint|read-only"):
            spark.sql("DROP TABLE tidegate.shop.typed")


def test_trino(lake, tmp_path_factory, free_port, eventually):
    text = lake.run("table", "connect", "shop.parts", "--engine", "trino", "--catalog", lake.http).stdout
    catalogs = {"tidegate": "".join(line[2:].strip() + "\n" for line in text.splitlines() if line.startswith("--   "))}
    with running_trino(tmp_path_factory.mktemp("trino"), free_port(), eventually, catalogs) as trino:
        compare(lake, lambda name, columns, where: trino.sql(f"SELECT {columns} FROM tidegate.shop.{name} {where}"))
        at = "SELECT to_iso8601(at), place.point.y, tags FROM tidegate.shop.typed WHERE id = 15002"
        assert trino.sql(at) == [["2026-03-01T10:00:00.000001Z", 1, ["t1", None]]]
        latest = "SELECT id FROM tidegate.shop.typed WHERE at > TIMESTAMP '2026-03-01 10:00:00.000001 UTC' AND id < 8"
        assert sorted(trino.sql(latest)) == [[1], [3], [5]]
        # The Delta connector reads the same files, with their field ids.
        statements = lake.run("table", "connect", "shop.versions", "--engine", "trino").stdout
        for statement in statements.split(";")[:-1]:
            trino.sql(statement)
        rows = "SELECT id, seq, note FROM {}.shop.versions ORDER BY 1, 2"
        assert trino.sql(rows.format("delta")) == trino.sql(rows.format("tidegate"))
