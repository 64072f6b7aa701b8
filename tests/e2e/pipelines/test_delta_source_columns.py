"""Types and schema changes of Delta sources."""

import json
import uuid
from datetime import UTC, datetime

import duckdb
import pyarrow
import pyarrow.parquet
import pytest
from deltalake import DeltaTable, write_deltalake
from pipeline_events import once, pipeline


class Source:
    """A Delta table written by hand, with Spark's INT96 timestamps and with features that delta-rs lacks."""

    def __init__(self, cli, *features):
        self.path, self.version, self.features, self.max_id = cli.cwd / "old", 0, list(features), 0
        (self.path / "_delta_log").mkdir(parents=True)
        self.id = str(uuid.uuid4())
        self.writer_features = ["changeDataFeed"]
        self.properties = {"delta.enableChangeDataFeed": "true"}

    def commit(self, *actions):
        if self.version == 0:
            features = {"readerFeatures": self.features, "writerFeatures": [*self.features, *self.writer_features]}
            actions = ({"protocol": {"minReaderVersion": 3, "minWriterVersion": 7} | features}, *actions)
        (self.path / f"_delta_log/{self.version:020}.json").write_text("\n".join(map(json.dumps, actions)))
        self.version += 1

    def struct(self, **columns):
        """With column mapping, a column is its id, or its id and type. Otherwise it is its type."""
        fields = []
        for name, kind in columns.items():
            metadata = {}
            if "columnMapping" in self.features:
                number, kind = kind if isinstance(kind, tuple) else (kind, "string")
                metadata = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"c{number}"}
                self.max_id = max(self.max_id, number)
            fields.append({"name": name, "type": kind, "nullable": True, "metadata": metadata})
        return {"type": "struct", "fields": fields}

    def alter(self, *actions, **columns):
        schema, properties = json.dumps(self.struct(**columns)), dict(self.properties)
        if "columnMapping" in self.features:
            properties |= {"delta.columnMapping.mode": "name", "delta.columnMapping.maxColumnId": str(self.max_id)}
        fixed = {"id": self.id, "format": {"provider": "parquet", "options": {}}, "partitionColumns": []}
        self.commit({"metaData": fixed | {"schemaString": schema, "configuration": properties}}, *actions)

    def insert(self, footer=None, **columns):
        file = self.path / f"{self.version}.parquet"
        options = {"use_deprecated_int96_timestamps": True, "store_schema": False}
        table = pyarrow.table(columns)
        with pyarrow.parquet.ParquetWriter(file, table.schema, **options) as writer:
            writer.write_table(table)
            writer.add_key_value_metadata(footer or {})
        add = {"path": file.name, "size": file.stat().st_size, "modificationTime": 1, "dataChange": True}
        self.commit({"add": add | {"partitionValues": {}}})


def mirror(cli, source="./old", **fields):
    return pipeline(cli, {"delta": source}, [{"name": "copy", "keys": ["id"]} | fields])


def warnings(cli):
    return [(own["code"], own["column"]) for own in cli.json("table", "describe", "copy")["warnings"]]


def array(kind):
    return {"type": "array", "elementType": kind, "containsNull": True}


@pytest.mark.parametrize("command", ["pipeline", "apply"])
@pytest.mark.core
def test_int96_timestamps_keep_their_whole_range_in_the_snapshot_and_the_feed(cli, command):
    source, expected = Source(cli), []
    source.alter(id="long", at="timestamp", nested=source.struct(times=array("timestamp")))
    cli.create({"name": "copy", "keys": ["id"], "source": {"format": "delta"}})
    for _ in ["snapshot", "feed"]:
        for text in ["9999-12-31T23:59:59.999999", "0001-01-01T00:00:00.000000", "2024-02-29T12:00:00.000001"]:
            at = datetime.fromisoformat(text).replace(tzinfo=UTC)
            source.insert(id=[len(expected)], at=[at], nested=[{"times": [at, None]}])
            expected.append({"id": len(expected), "at": f"{text}Z", "nested": {"times": [f"{text}Z", None]}})
        once(cli, mirror(cli)) if command == "pipeline" else cli.apply("copy", "./old")
        assert cli.rows("copy") == expected


def test_a_schema_that_changes_back_is_followed(cli):
    path = cli.cwd / "old"
    write_deltalake(path, pyarrow.table({"id": [1]}), configuration={"delta.enableChangeDataFeed": "true"})
    once(cli, mirror(cli))
    write_deltalake(path, pyarrow.table({"id": [2]}), mode="append")
    write_deltalake(path, pyarrow.table({"id": [3], "new": ["x"]}), mode="append", schema_mode="merge")
    DeltaTable(path).restore(1)
    write_deltalake(path, pyarrow.table({"id": [4]}), mode="append")
    once(cli, mirror(cli))
    assert cli.rows("copy") == DeltaTable(path).to_pyarrow_table(engine="datafusion").sort_by("id").to_pylist()


VARIANTS = {
    "{'b': 1, 'a': [1.5::double, null]}": '{"b":1,"a":[1.5,null]}',
    "{'q\"': {'t': true, 'f': false}}": '{"q\\"":{"t":true,"f":false}}',
    "repeat('é', 70)": json.dumps("é" * 70, ensure_ascii=False),
    "range(-150, 150)": json.dumps(list(range(-150, 150)), separators=",:"),
    "[-1::tinyint::variant, 300::smallint::variant, 0.1::float::variant, 'x'::variant]": '[-1,300,0.1,"x"]',
    "-1.25::decimal(4, 2)": "-1.25",
    "1234567890.12::decimal(15, 2)": "1234567890.12",
    "12345678901234567890.5::decimal(30, 1)": "12345678901234567890.5",
    "'nan'::double": '"NaN"',
    "date '9999-12-31'": '"9999-12-31"',
    "time '03:04:05'": '"03:04:05"',
    "timestamp '2020-01-02 03:04:05'": '"2020-01-02T03:04:05.000000"',
    "timestamptz '2020-01-02 03:04:05+01'": '"2020-01-02T02:04:05.000000Z"',
    "timestamp_ns '1969-01-02 03:04:05.123456789'": '"1969-01-02T03:04:05.123456789"',
    "'abc'::blob": '"YWJj"',
    "uuid 'f24f9b64-81fa-49d1-b74e-8c09a6e31c56'": '"f24f9b64-81fa-49d1-b74e-8c09a6e31c56"',
}


def test_variants_become_json_text_at_any_depth(cli):
    """DuckDB encodes the values."""
    encoded = [duckdb.sql(f"select variant_to_parquet_variant(({sql})::variant)").fetchone()[0] for sql in VARIANTS]
    source, texts = Source(cli, "variantType"), [*VARIANTS.values(), None]
    source.alter(id="long", v="variant", nested=source.struct(all=array("variant")))
    for first in [0, 100]:
        values = [*encoded, None]
        source.insert(id=range(first, first + len(values)), v=values, nested=[{"all": [own]} for own in values])
        once(cli, mirror(cli))
    assert [(row["v"], row["nested"]) for row in cli.rows("copy")] == [(text, {"all": [text]}) for text in texts] * 2
    source.insert(id=[999], v=[encoded[0] | {"value": encoded[0]["value"][:9]}])
    assert "variant encoding" in cli.fails("pipeline", "run", "-f", mirror(cli), "--once")


@pytest.fixture
def mapped(cli):
    source = Source(cli, "columnMapping")
    source.alter(id=1, city=2, zip=3)
    source.insert(c1=["a"], c2=["Oslo"], c3=["0150"])
    return source


@pytest.mark.parametrize("runs_between", [False, True])
def test_renamed_and_dropped_columns_are_followed_by_id(cli, mapped, runs_between):
    once(cli, mirror(cli))
    for columns in [
        {"id": 1, "town": 2, "zip": 3},
        {"id": 1, "town": 2},
        {"key": 1, "town": 2, "zip": 4},
        {"key": 1, "town": 2, "zip": 4, "city": 5},
    ]:
        mapped.alter(**columns)
        if runs_between:
            once(cli, mirror(cli))
    mapped.insert(c1=["b"], c2=["Lima"], c4=["15001"], c5=["new"])
    once(cli, mirror(cli))
    assert cli.rows("copy") == [
        {"key": "a", "town": "Oslo", "zip": None, "city": None},
        {"key": "b", "town": "Lima", "zip": "15001", "city": "new"},
    ]
    assert {code for code, _ in warnings(cli)} == {"STREAMS_INTERRUPTED"}


def test_columns_exchange_names_and_a_rename_is_undone(cli, mapped):
    once(cli, mirror(cli))
    for columns in [{"t": 2, "zip": 3}, {"t": 2, "city": 3}, {"zip": 2, "city": 3}]:
        mapped.alter(id=1, **columns)
    mapped.insert(c1=["b"], c2=["Lima"], c3=["15001"])
    once(cli, mirror(cli))
    assert [(row["zip"], row["city"]) for row in cli.rows("copy")] == [("Oslo", "0150"), ("Lima", "15001")]
    mapped.alter(id=1, t=2, zip=3)
    mapped.alter(id=1, city=2, zip=3)
    once(cli, mirror(cli))
    assert [(row["city"], row["zip"]) for row in cli.rows("copy")] == [("Oslo", "0150"), ("Lima", "15001")]


@pytest.mark.parametrize("members, expected", [({"z": 5, "y": 6}, "1"), ({"y": 6}, None)])
def test_a_renamed_or_dropped_nested_field_reads_all_rows_again(cli, members, expected):
    source = Source(cli, "columnMapping")
    source.alter(id=1, s=(4, source.struct(x=5, y=6)))
    source.insert(c1=["a"], c4=[{"c5": "1", "c6": "2"}])
    once(cli, mirror(cli))
    source.alter(id=1, s=(4, source.struct(**members)))
    once(cli, mirror(cli))
    (row,) = cli.rows("copy")
    assert (row["s"]["x"], row["s"]["y"], row["s"].get("z"), warnings(cli)) == (None, "2", expected, [])


def test_a_table_that_cannot_read_all_rows_again_stops(cli, mapped):
    file = mirror(cli, mode="insert_only")
    once(cli, file)
    mapped.alter(id=1, city=2, s=(4, mapped.struct(x=5)))
    mapped.alter(id=1, city=2, zip=3, s=(4, mapped.struct(y=5)))
    assert once(cli, file, code=1)["copy"]["error"]["code"] == "TABLE_WOULD_DIFFER"
    cli.run("table", "acknowledge", "copy", "--code", "STALE_VALUES")
    once(cli, file)
    assert sorted(column for code, column in warnings(cli) if code == "STALE_VALUES") == ["s", "zip"]


@pytest.mark.parametrize("has_feed", [False, True])
def test_a_restored_column_gets_its_values_back(cli, has_feed):
    source = Source(cli, "columnMapping")
    source.properties["delta.enableChangeDataFeed"] = json.dumps(has_feed)
    source.alter(id=1, city=2, zip=3)
    source.insert(c1=["a"], c2=["Oslo"], c3=["0150"])
    once(cli, mirror(cli))
    source.alter(id=1, town=2)
    source.insert(c1=["b"], c2=["Lima"])
    once(cli, mirror(cli))
    file = {"path": "3.parquet", "size": (source.path / "3.parquet").stat().st_size, "partitionValues": {}}
    source.alter({"remove": file | {"dataChange": True, "extendedFileMetadata": True}}, id=1, city=2, zip=3)
    source.insert(c1=["c"], c2=["Turin"], c3=["10121"])
    once(cli, mirror(cli))
    assert cli.rows("copy") == [
        {"id": "a", "city": "Oslo", "zip": "0150"},
        {"id": "c", "city": "Turin", "zip": "10121"},
    ]
    assert {code for code, _ in warnings(cli)} == {"STREAMS_INTERRUPTED"}


@pytest.mark.parametrize("runs_between", [False, True])
def test_a_tidegate_source_passes_on_a_restore_and_a_wider_type(cli, runs_between):
    schema = [{"name": "id", "type": "integer"}, {"name": "v", "type": "long"}]
    spec = {"name": "bronze", "keys": ["id"], "sequence_by": "v", "schema": schema}
    cli.create(spec)
    cli.apply("bronze", [{"id": 1, "v": 1, "city": "Oslo", "zip": "0150"}])
    once(cli, mirror(cli, "bronze"))
    cli.run("sql", "ALTER TABLE bronze DROP COLUMN zip; ALTER TABLE bronze RENAME COLUMN city TO town")
    if runs_between:
        once(cli, mirror(cli, "bronze"))
    cli.apply("bronze", [{"id": 2, "v": 1, "town": "Lima"}])
    cli.run("sql", "RESTORE TABLE bronze TO VERSION AS OF 1")
    schema[0]["type"] = "long"
    cli.run("table", "alter", "bronze", "-f", "-", stdin=json.dumps(spec))
    cli.apply("bronze", [{"id": 2**40, "v": 1, "city": "Turin"}])
    once(cli, mirror(cli, "bronze"))
    assert cli.rows("copy") == cli.rows("bronze")
    assert [row["zip"] for row in cli.rows("copy")] == ["0150", None]


def test_wider_types_are_followed_or_reported(cli, other_readers):
    source = Source(cli, "typeWidening")
    source.alter(id="integer", ratio="float", part="integer")
    one = pyarrow.array([1], pyarrow.int32())
    source.insert(id=one, ratio=pyarrow.array([0.5], pyarrow.float32()), part=one)
    file = mirror(cli, partition_by=["part"])
    once(cli, file)
    source.alter(id="long", ratio="double", part="long")
    source.insert(id=[2], ratio=[0.5], part=[1])
    once(cli, file)
    for rows in other_readers(cli.location("copy")).values():
        assert sorted(row["id"] for row in rows) == [1, 2]
    source.insert(id=[2**40], ratio=[0.1234567890123], part=[2])
    once(cli, file)
    assert cli.rows("copy")[1:] == [
        {"id": 2, "ratio": 0.5, "part": 1},
        {"id": 2**40, "ratio": 0.1234567890123, "part": 2},
    ]
    assert warnings(cli) == [("SOURCE_COLUMN_DIVERGED", "part"), ("READER_FEATURE", "id"), ("READER_FEATURE", "ratio")]


@pytest.mark.parametrize("scd_type", [1, 2])
def test_nested_types_are_widened_with_the_first_value_that_needs_it(cli, other_readers, scd_type):
    source = Source(cli, "typeWidening")

    def alter(kind):
        counts = {"type": "map", "keyType": "string", "valueType": kind, "valueContainsNull": True}
        source.alter(id="long", item=source.struct(n=kind), sizes=array(kind), counts=counts)

    def insert(value, kind):
        source.insert(
            id=[value],
            item=pyarrow.array([{"n": value}], pyarrow.struct({"n": kind})),
            sizes=pyarrow.array([[value]], pyarrow.list_(kind)),
            counts=pyarrow.array([[("a", value)]], pyarrow.map_(pyarrow.string(), kind)),
        )
        once(cli, mirror(cli, stored_as_scd_type=scd_type))

    alter("integer")
    insert(1, pyarrow.int32())
    alter("long")
    insert(2, pyarrow.int64())
    for rows in other_readers(cli.location("copy")).values():
        assert sorted(row["item"]["n"] for row in rows) == [1, 2]
    insert(2**40, pyarrow.int64())
    rows = cli.json("sql", "SELECT item.n AS a, sizes[0] AS b, counts['a'] AS c FROM copy ORDER BY id")
    assert rows == [dict.fromkeys("abc", value) for value in (1, 2, 2**40)]
    assert sorted(warnings(cli)) == [("READER_FEATURE", name) for name in ("counts", "item", "sizes")]


def test_a_void_column_is_reported(cli):
    source = Source(cli)
    source.alter(id="long", nothing="void")
    source.insert(id=[1])
    once(cli, mirror(cli))
    source.alter(id="long", nothing="void", later="void")
    once(cli, mirror(cli))
    assert cli.rows("copy") == [{"id": 1}]
    assert warnings(cli) == [("COLUMN_SKIPPED", "nothing"), ("COLUMN_SKIPPED", "later")]


def test_a_catalog_managed_table_is_unsupported(cli):
    source = Source(cli, "catalogManaged")
    source.writer_features.append("inCommitTimestamp")
    source.properties["delta.enableInCommitTimestamps"] = "true"
    source.alter(id="long")
    error = cli.fails("pipeline", "run", "-f", mirror(cli), "--once", code=None)
    assert "error[UNSUPPORTED]" in error and "catalogManaged" in error


def test_a_table_without_schema_evolution_gets_the_command(cli, mapped):
    file = mirror(cli, schema_evolution="none")
    once(cli, file)
    mapped.alter(id=1, town=2, zip=3)
    assert "ALTER TABLE copy RENAME COLUMN city TO town" in cli.fails("pipeline", "run", "-f", file, "--once")
    cli.run("sql", "ALTER TABLE copy RENAME COLUMN city TO town")
    once(cli, file)
    assert "town" in cli.rows("copy")[0]


def test_a_dropped_key_stops_the_table(cli, mapped):
    once(cli, mirror(cli))
    mapped.alter(city=2, zip=3)
    assert once(cli, mirror(cli), code=2)["copy"]["error"]["code"] == "INVALID_ALTER"


def test_a_tidegate_source_passes_on_its_renames_and_drops(cli):
    cli.create({"name": "bronze", "keys": ["id"], "sequence_by": "v"})
    cli.apply("bronze", [{"id": 1, "v": 1, "city": "Oslo", "zip": "0150"}])
    once(cli, mirror(cli, "bronze"))
    cli.apply("bronze", [{"id": 2, "v": 1, "city": "Lima", "zip": "15001"}])
    for clause in ["RENAME COLUMN city TO town", "DROP COLUMN zip", "ADD COLUMN zip BIGINT"]:
        cli.run("sql", f"ALTER TABLE bronze {clause}")
    cli.apply("bronze", [{"id": 3, "v": 1, "town": "Turin", "zip": 10121}])
    once(cli, mirror(cli, "bronze"))
    assert [(row["town"], row["zip"]) for row in cli.rows("copy")] == [("Oslo", None), ("Lima", None), ("Turin", 10121)]
    assert cli.rows("copy") == cli.rows("bronze")


def test_the_legacy_calendar_of_spark_is_converted(cli):
    # Spark stores its 1000-03-01 as day -354220, which is 1000-03-07 in the proleptic Gregorian calendar.
    day = pyarrow.array([-354220], pyarrow.date32())
    time = pyarrow.array([-354220 * 86_400_000_000 + 1], pyarrow.timestamp("us", "UTC"))
    footers = [
        ({"version": "3.5.0"}, "0707"),
        ({"version": "3.5.0", "legacyDateTime": "", "timeZone": "UTC"}, "0107"),
        ({"version": "3.5.0", "legacyINT96": "", "timeZone": "UTC"}, "0701"),
        ({"version": "3.0.1"}, "0701"),
        ({"version": "2.4.8"}, "0101"),
    ]
    source = Source(cli)
    source.alter(id="long", days={"type": "array", "elementType": "date", "containsNull": True}, at="timestamp")
    cli.create({"name": "plain", "keys": ["id"], "sequence_by": "id"})
    for part, expected in [(range(3), []), (range(3, 5), ["LEGACY_CALENDAR"])]:
        for key in part:
            footer = {f"org.apache.spark.{name}": value for name, value in footers[key][0].items()}
            source.insert(footer, id=[key], days=pyarrow.ListArray.from_arrays([0, 1], day), at=time)
        files = [source.path / f"{key + 1}.parquet" for key in part]
        if expected:
            assert once(cli, mirror(cli), code=1)["copy"]["error"]["code"] == "TABLE_WOULD_DIFFER"
            assert "legacy calendar" in cli.fails("apply", "plain", *files)
            for table in ["copy", "plain"]:
                cli.run("table", "acknowledge", table, "--code", "LEGACY_CALENDAR")
        once(cli, mirror(cli))
        cli.run("apply", "plain", *files)
        for table in ["copy", "plain"]:
            assert [own["code"] for own in cli.json("table", "describe", table)["warnings"]] == expected
    for table in ["copy", "plain"]:
        found = [(row["days"], row["at"].rstrip("Z")) for row in cli.rows(table)]
        assert found == [([f"1000-03-{own[:2]}"], f"1000-03-{own[2:]}T00:00:00.000001") for _, own in footers]
