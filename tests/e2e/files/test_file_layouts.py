"""An unambiguous file gives the same table as a clean one; an ambiguous one names the setting."""

import gzip
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

SCHEMA = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "v", "type": "string"}]
SPEC = {"name": "t", "schema": SCHEMA, "keys": ["id"], "sequence_by": "seq"}
ROWS = [{"id": 1, "seq": 1, "v": "Käse"}, {"id": 2, "seq": 1, "v": "b"}]
CSV = "id,seq,v\n1,1,Käse\n2,1,b\n"
OBJECTS = [json.dumps(row, ensure_ascii=False) for row in ROWS]
FILES = {
    "semicolons.csv": CSV.replace(",", ";"),
    "tabs.tsv": CSV.replace(",", "\t"),
    "bars.txt": CSV.replace(",", "|"),
    "padded.csv": CSV.replace(",", ", ").replace("b", '"b"'),
    "_airbyte_raw.csv": CSV,
    "sqlcmd.csv": CSV.replace("v\n", "v\n--,---,-\n") + "\n(2 rows affected)\n",
    "cr.csv": CSV.replace("\n", "\r"),
    "cr-cr-lf.csv": CSV.replace("\n", "\r\r\n"),
    "utf-16.csv.gz": gzip.compress(CSV.encode("utf-16")),
    "utf-16-be.csv": CSV.encode("utf-16-be"),
    "titles.csv": "Orders,,\nExported today\n,,\n\n" + CSV,
    "sep.csv": "sep=;\n" + CSV.replace(",", ";"),
    "empty-rows.csv": CSV.replace("\n", "\n,,\n \n"),
    "index.csv": ",id,seq,v\n0,1,1,Käse\n1,2,1,b\n",
    "trailing.csv": CSV.replace("\n", ",\n"),
    "trailing-rows.csv": "id,seq,v\n1,1,Käse,\n2,1,b,\n",
    "names.csv": CSV.replace("id,seq,v", " ID, Seq ,V"),
    "repeated-header.csv": CSV.replace("2,1", "id,seq,v\n2,1"),
    "array.json": json.dumps(ROWS),
    "pretty-array.json": json.dumps(ROWS, indent=2).encode("utf-16"),
    "pretty.json": "\n".join(json.dumps(row, indent=2) for row in ROWS),
    "concatenated": "".join(OBJECTS),
    "cr.jsonl": "\r".join(OBJECTS),
    "nulls.jsonl": "\nnull\n".join(OBJECTS),
    "names.jsonl": "\n".join(OBJECTS).replace('"id"', '" ID "'),
}


@pytest.mark.core
def test_ordinary_files_give_the_same_rows(cli):
    cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for name, content in FILES.items():
        cli.write(f"in/file={name}/{name}", content)
    cli.apply("t", "in")
    assert cli.rows("t") == [row | {"file": name} for name in sorted(FILES) for row in ROWS]


@pytest.mark.parametrize("name", ["semicolons.csv", "titles.csv", "index.csv"])
def test_layout_is_detected_without_a_schema(cli, name):
    cli.create({"name": "t", "mode": "append"})
    cli.apply("t", cli.write(name, FILES[name]))
    assert cli.rows("t") == ROWS


@pytest.mark.parametrize(
    ("content", "setting", "value"),
    [
        (CSV.encode("cp1252"), "encoding", "windows-1252"),
        (CSV.replace(",", "^"), "delimiter", "^"),
        ("1;1;Käse\n2;1;b\n", "header", False),
        ("a,b,c\n" + CSV, "skip_rows", 1),
    ],
)
def test_the_error_names_the_setting_that_reads_the_file(cli, content, setting, value):
    path = cli.write("in.csv", content)
    cli.create(SPEC)
    assert f"source.{setting}" in cli.fails("apply", "t", path)
    cli.create(SPEC | {"name": "s", "source": {setting: value}})
    cli.apply("s", path)
    assert cli.rows("s") == ROWS


def test_invalid_settings_are_rejected_with_the_spec(cli):
    for setting in ["encoding", "delimiter"]:
        spec = json.dumps(SPEC | {"source": {setting: "nonsense"}})
        assert f"source.{setting}" in cli.fails("table", "create", "-f", "-", stdin=spec, code=2)


def test_one_badly_encoded_record_is_quarantined(cli):
    cli.create(SPEC | {"on_invalid": "quarantine"})
    cli.write("in/a.csv", CSV.encode() + b"3,1,\xe4\n")
    cli.write("in/b.json", b'[{"id":4,"seq":1,"v":"\xe4"},\n' + OBJECTS[1].encode() + b"]")
    cli.write("in/c.csv", (CSV + "5,1,\ud800x\n").encode("utf-16", "surrogatepass"))
    assert cli.apply("t", "in")["quarantined"] == 3
    assert cli.rows("t") == ROWS
    assert "\\xe4" in cli.json("rejects", "t")[0]["event"]


def test_positions_in_a_json_array_larger_than_a_chunk(cli):
    cli.create(SPEC | {"on_invalid": "quarantine"})
    text = json.dumps([{"id": n, "seq": 1, "v": "x" * 10_000} for n in [*range(1000), "bad"]], indent=1)
    assert "truncated" in cli.fails("apply", "t", cli.write("cut.json", text[:-2]))
    assert cli.apply("t", cli.write("in.json", text))["inserted"] == 1000
    [reject] = cli.json("rejects", "t")
    assert reject["source_row"] == 1001
    assert reject["detail"].startswith("line 5002, field id")


def test_two_spellings_in_one_record_are_a_conflict(cli):
    cli.create(SPEC)
    for name, content in [
        ("a.csv", "id,seq,V,v\n1,1,a,b\n"),
        ("b.jsonl", [{"id": 1, "seq": 1, "v": "a", "V": "b"}]),
        ("c.jsonl", [{"id": 1, "seq": 1, "items": [{"sku": "a", "SKU": "b"}]}]),
    ]:
        assert "only in case" in cli.fails("apply", "t", cli.write(name, content))
    cli.create(SPEC | {"name": "s", "source": {"columns": {"V": "other"}}})
    cli.apply("s", "a.csv")
    assert cli.rows("s") == [{"id": 1, "seq": 1, "v": "b", "other": "a"}]


@pytest.mark.core
def test_partition_directories_fill_columns_and_markers_are_skipped(any_cli):
    any_cli.create(SPEC)
    any_cli.write("out/id=1/v=a%2Fb/part-0.csv", "seq\n1\n")
    any_cli.write("out/id=2/v=__HIVE_DEFAULT_PARTITION__/part-0.json", [{"seq": 1}])
    pq.write_table(pa.table({"SEQ": [1]}), any_cli.write("out/id=3/v=c/part-0.parquet", ""))
    for marker in ["_SUCCESS", "_committed_1", "_temporary/0/part-0.csv", ".crc", "id=1_$folder$"]:
        any_cli.write(f"out/{marker}", "not data")
    any_cli.apply("t", "out")
    assert [(row["id"], row["v"]) for row in any_cli.rows("t")] == [(1, "a/b"), (2, None), (3, "c")]


def test_partition_directories_above_a_pattern_fill_columns(any_cli):
    any_cli.create(SPEC)
    any_cli.write("out/day=1/v=a/part-0.csv", "id,seq\n1,1\n")
    any_cli.write("out/day=1/v=b%2Fc/part-0.csv", "id,seq\n2,1\n")
    any_cli.write("out/v=d/plain/part-0.csv", "id,seq\n3,1\n")
    any_cli.apply("t", "out/**/*.csv")
    assert any_cli.rows("t") == [{"id": key, "seq": 1, "v": v} for key, v in [(1, "a"), (2, "b/c"), (3, "d")]]


def test_the_whole_path_fills_known_columns(any_cli):
    any_cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for key, source in enumerate(["v=a/other=1/eu", "v=b/../plain"]):
        any_cli.write(f"{source}/part-{key}.csv", f"id,seq\n{key},1\n")
        (any_cli.cwd / "v=b").mkdir(exist_ok=True)
        any_cli.apply("t", source)
    assert any_cli.rows("t") == [{"id": 0, "seq": 1, "v": "a"}, {"id": 1, "seq": 1, "v": None}]


def test_unfinished_files_are_skipped_unless_they_are_named(any_cli):
    any_cli.create(SPEC)
    for key, name in enumerate(["a.jsonl", "tpch.part/b.jsonl", "c.jsonl.tmp", "d.jsonl.PART", "e.tmp/a.jsonl"]):
        any_cli.write(f"out/{name}", [{"id": key, "seq": 1}])
    any_cli.apply("t", "out")
    any_cli.apply("t", "out/*")
    assert [row["id"] for row in any_cli.rows("t")] == [0, 1]
    any_cli.apply("t", "out/c.jsonl.tmp")
    any_cli.apply("t", "out/*.PART")
    assert [row["id"] for row in any_cli.rows("t")] == [0, 1, 2, 3]


def test_partition_directories_above_a_prefix_fill_columns(cli, s3):
    cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for value, name in [("a", ""), ("b", "part-0.csv"), ("a", "")]:
        s3.put_object(Key=f"v={value}/part-0.csv", Body="id,seq\n1,1\n")
        cli.apply("t", f"s3://landing/v={value}/{name}")
    assert sorted(row["v"] for row in cli.rows("t")) == ["a", "b"]


def test_an_object_in_a_partition_is_applied_after_an_equal_one_outside(cli, s3):
    cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for key in ["plain/part-0.csv", "v=a/part-0.csv", "v=a/part-0.csv"]:
        s3.put_object(Key=key, Body="id,seq\n1,1\n")
        cli.apply("t", f"s3://landing/{key}")
    assert sorted(row["v"] or "" for row in cli.rows("t")) == ["", "a"]


def test_a_file_in_a_partition_is_applied_after_an_equal_one_outside(any_cli):
    any_cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for name in ["a.csv", "v=a/a.csv", "v=a/a.csv"]:
        any_cli.apply("t", any_cli.write(name, "id,seq\n1,1\n"))
    assert len(any_cli.rows("t")) == 2


def test_equal_files_in_different_partitions_are_different_batches(any_cli):
    any_cli.create({"name": "t", "schema": SCHEMA, "mode": "append"})
    for value in "aba":
        any_cli.apply("t", any_cli.write(f"v={value}/part-0.csv", "id,seq\n1,1\n"))
    assert sorted(row["v"] for row in any_cli.rows("t")) == ["a", "b"]


def test_backslashes_are_escapes_only_where_standard_quoting_fails(cli):
    cli.create(SPEC)
    cli.write("in/spark.csv", "id,seq,v\n" + r'1,1,"say \"hi\", \\"')
    cli.write("in/standard.csv", "id,seq,v\n" + r'2,1,"C:\\dir\"')
    cli.apply("t", "in")
    assert [row["v"] for row in cli.rows("t")] == ['say "hi", \\', "C:\\\\dir\\"]


def test_a_deep_parquet_schema_is_rejected(cli):
    cli.create(SPEC)
    group, leaf = b"\x35\x02\x18\x01a\x15\x02\x00", b"\x15\x02\x25\x02\x18\x01a\x00"
    footer = b"\x15\x02\x19\xfc\x81\x80\x01" + group * 2**14 + leaf + b"\x16\x00\x19\x0c\x00"
    path = cli.write("in.parquet", b"PAR1" + footer + len(footer).to_bytes(4, "little") + b"PAR1")
    assert "nested deeper" in cli.fails("apply", "t", path)


def test_parquet_checksums_are_verified(cli):
    cli.create(SPEC)
    path = cli.cwd / "in.parquet"
    pq.write_table(pa.Table.from_pylist(ROWS), path, compression="none", write_page_checksum=True)
    path.write_bytes(path.read_bytes().replace("Käse".encode(), "Näse".encode()))
    assert "checksum" in cli.fails("apply", "t", path)


def test_a_small_parquet_file_cannot_expand_without_bound(cli):
    cli.create({"name": "t", "mode": "append"})
    column = pa.DictionaryArray.from_arrays(pa.array([0] * 20_000), pa.array(["x" * 2**20]))
    pq.write_table(pa.table({"v": column}), cli.cwd / "in.parquet", compression="zstd")
    assert "times its size" in cli.fails("apply", "t", "in.parquet")


def test_a_spreadsheet_export_needs_only_its_date_format(cli):
    schema = [
        {"name": "id", "type": "long"},
        {"name": "name", "type": "string"},
        {"name": "price", "type": "decimal(10,2)"},
        {"name": "changed", "type": "date", "format": "dd.MM.yyyy"},
    ]
    cli.create({"name": "prices", "schema": schema, "keys": ["id"], "sequence_by": "changed"})
    text = "Price list;;;\nID;Name;Price;Changed\n1;Cheese, mild;12,50;01.02.2026\n2;Saffron;1.250,00;03.02.2026\n"
    cli.apply("prices", cli.write("prices.csv", text))
    assert cli.rows("prices") == [
        {"id": 1, "name": "Cheese, mild", "price": "12.50", "changed": "2026-02-01"},
        {"id": 2, "name": "Saffron", "price": "1250.00", "changed": "2026-02-03"},
    ]
