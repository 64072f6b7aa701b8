"""The Python client applies and reads data through a real node."""

import json
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import pandas
import polars
import pyarrow as pa
import pytest
import tidegate

SCHEMA = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "city", "type": "string"}]
SPEC = {"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": SCHEMA}
EVENTS = [{"id": 1, "seq": 3, "city": "Zürich"}, {"id": 1, "seq": 1, "city": "Pune"}, {"id": 2, "seq": 2, "city": None}]
ROWS = [EVENTS[0], EVENTS[2]]


@pytest.fixture
def node(serve, tmp_path):
    return serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})


@pytest.fixture
def lake(node):
    with tidegate.connect(node.endpoint) as connection:
        connection.create_table(SPEC)
        yield connection


def rows(lake, table="t"):
    return lake.read(table, order=True).to_pylist()


@pytest.mark.core
def test_every_kind_of_data_gives_the_same_table_once(lake, cli):
    arrow, file = pa.Table.from_pylist(EVENTS), cli.write("in/events.jsonl", EVENTS)
    kinds = {
        "path": lambda: file,
        "directory": lambda: str(file.parent),
        "glob": lambda: f"{file.parent}/*.jsonl",
        "url": lambda: [file.as_uri()],
        "dicts": lambda: [{"id": 2, "seq": 2}, *EVENTS[:2]],
        "arrow": lambda: arrow,
        "batch": lambda: arrow.to_batches()[0],
        "reader": lambda: arrow.to_reader(max_chunksize=1),
        "generator": lambda: iter(arrow.to_batches(max_chunksize=2)),
        "pandas": lambda: pandas.DataFrame(EVENTS, index=[7, 3, 5]).astype({"city": "category"}),
        "pandas_index": lambda: pandas.DataFrame(EVENTS).set_index("id"),
        "polars": lambda: polars.DataFrame(EVENTS).cast({"city": polars.Categorical}),
        "lazy": lambda: polars.LazyFrame(EVENTS),
        "duckdb": lambda: duckdb.from_arrow(arrow),
    }
    for name, data in kinds.items():
        lake.create_table(SPEC | {"name": name})
        result = lake.apply(name, data())
        assert (result.version, result.events, result.inserted, result.watermark) == (1, 3, 2, 3), name
        assert lake.apply(name, data()).version == 1, name
        assert rows(lake, name) == ROWS, name
    assert lake.tables() == sorted([*kinds, "t"])


@pytest.mark.core
def test_types_survive_a_round_trip(lake):
    at = datetime(2026, 5, 1, 10, tzinfo=UTC)
    row = {"id": 2**62 + 1, "at": at, "on": date(2026, 5, 1), "sum": Decimal("0.10"), "tags": ["a"], "s": {"b": b"\0"}}
    in_seconds = pandas.DataFrame([row]).astype({"at": "datetime64[s, UTC]"})
    in_nanoseconds = pandas.DataFrame([row]).astype({"at": "datetime64[ns, UTC]"})
    for name, frame in {"a": in_seconds, "b": in_nanoseconds, "c": polars.DataFrame([row])}.items():
        lake.create_table(f"{{name: {name}, keys: [id], sequence_by: at}}")
        assert lake.apply(name, frame).watermark == "2026-05-01T10:00:00.000000Z"
        assert rows(lake, name) == [row]


def test_a_directory_is_the_same_batch_as_on_the_command_line(lake, node, cli):
    cli.write("in/b/part.jsonl", EVENTS[:1])
    cli.write("in/_raw.jsonl", EVENTS[1:])
    for marker in ["_SUCCESS", ".part.crc", "_temporary/0/part.jsonl", "_committed_1", "_started_1", "b_$folder$"]:
        cli.write(f"in/{marker}", "not data")
    assert lake.apply("t", cli.cwd / "in").batch_id == node.apply("t", "in")["batch_id"]
    assert lake.apply("t", f"{cli.cwd}/in/**/*").other == {"applied_file": 2}
    assert rows(lake) == ROWS


def test_an_unfinished_file_is_skipped_but_fails_a_snapshot(lake, cli):
    source = cli.write("city=Oslo/eu/a.jsonl", [{"id": 1, "seq": 1}]).parent
    unfinished = cli.write("city=Oslo/eu/b.jsonl.tmp", [{"id": 2, "seq": 1}])
    lake.apply("t", source)
    assert [(row["id"], row["city"]) for row in rows(lake)] == [(1, "Oslo")]
    for path in [source, source / "*.jsonl"]:
        with pytest.raises(tidegate.TidegateError, match="still being written"):
            lake.apply("t", path, snapshot_position=5)
    unfinished.rename(source / "_SUCCESS").write_text("")
    (source / "a.jsonl").write_text("")
    assert lake.apply("t", source, snapshot_position=5).deleted == 1


def test_data_larger_than_a_message_is_split(lake, cli):
    events = [{"id": n, "seq": 1, "city": f"{n:04}" * 5000} for n in range(1000)]
    frame = polars.DataFrame(events)
    assert lake.apply("t", pa.RecordBatchReader.from_stream(frame), batch_id="big").inserted == 1000
    assert lake.apply("t", frame, batch_id="big").version == 1
    assert lake.apply("t", cli.write("big.jsonl", events[:150])).duplicates == 150
    assert lake.scan("t").read_all().sort_by("id").to_pylist() == events
    assert next(iter(lake.scan("t", columns=["id"]))).schema.names == ["id"]
    with pytest.raises(tidegate.TidegateError, match="TABLE_NOT_FOUND"):
        lake.apply("missing", frame)


def test_a_stream_that_fails_commits_nothing(lake):
    def broken():
        yield pa.Table.from_pylist(EVENTS)
        raise ConnectionError("the source went away")

    with pytest.raises(ConnectionError):
        lake.apply("t", broken())
    assert lake.describe("t").version == 0


def test_a_file_that_changes_during_the_upload_commits_nothing(lake, cli):
    files = [cli.write("a.jsonl", EVENTS), cli.write("b.jsonl", EVENTS), cli.cwd / "pipe"]
    os.mkfifo(files[2])

    def change_after_listing():
        with files[2].open("w"):
            cli.write("b.jsonl", EVENTS[:1])

    threading.Thread(target=change_after_listing, daemon=True).start()
    with pytest.raises(OSError, match="b.jsonl changed"):
        lake.apply("t", files)
    assert lake.describe("t").version == 0


def test_a_pipe_is_read_to_its_end(lake, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    threading.Thread(target=pipe.write_text, args=["\n".join(map(json.dumps, EVENTS))], daemon=True).start()
    lake.apply("t", pipe, format="jsonl")
    assert rows(lake) == ROWS


def test_empty_batches_and_dry_runs_change_no_rows(lake):
    assert lake.apply("t", EVENTS, dry_run=True).inserted == 2
    result = lake.apply("t", polars.LazyFrame(EVENTS).head(0), batch_id="empty")
    assert (result.batch_id, result.version, result.events, result.watermark) == ("empty", 1, 0, None)
    assert rows(lake) == []


def test_an_append_table_keeps_each_batch_once(lake):
    lake.create_table({"name": "log", "mode": "append", "schema": SCHEMA})
    versions = [lake.apply("log", EVENTS, batch_id=name).version for name in ["a", "a", "b", None, None]]
    assert versions == [1, 1, 2, 3, 3]
    assert lake.describe("log").rows == 9


def test_a_partition_directory_above_an_upload_fills_its_column(lake, node):
    file = node.write("city=Oslo/day=7/part-0.csv", "id,seq\n1,1\n")
    lake.apply("t", file.parent)
    assert node.rows("t") == [{"id": 1, "seq": 1, "city": "Oslo"}]


def test_a_retry_succeeds_after_the_file_was_archived(lake, cli):
    file = cli.write("day.jsonl", EVENTS)
    lake.apply("t", file, batch_id="day")
    file.unlink()
    assert lake.apply("t", file, batch_id="day").inserted == 2
    with pytest.raises(FileNotFoundError):
        lake.apply("t", file, batch_id="other")


def test_versions_changes_and_rejects(lake):
    lake.apply("t", EVENTS)
    lake.alter_table("t", SPEC | {"on_invalid": "quarantine"})
    version = lake.apply("t", [{"id": 1, "seq": 4, "city": "Goa"}, {"id": None, "seq": 5}]).version
    assert lake.read("t", version=1, columns=["city"], where="id = 1").to_pylist() == [{"city": "Zürich"}]
    changes = lake.changes("t", version)
    assert changes["city"].to_pylist() == ["Zürich", "Goa"]
    committed = changes["_commit_timestamp"][0].as_py()
    assert lake.changes("t", committed, committed.replace(tzinfo=None)) == changes
    assert lake.read("t", timestamp=committed, order=True, limit=1)["city"].to_pylist() == ["Goa"]
    assert lake.rejects("t")["reason"].to_pylist() == ["NULL_KEY"]
    lake.drop_table("t")
    assert lake.tables() == []


def test_submitted_batches_report_their_outcome(lake, eventually):
    assert lake.batch("t", "good") is None
    lake.submit("t", EVENTS, "good")
    lake.submit("t", [{"id": 1, "seq": 1}, {"id": None, "seq": 1}], "bad")
    assert eventually(lambda: lake.batch("t", "good").result).inserted == 2
    assert eventually(lambda: lake.batch("t", "bad").error).code == "NULL_KEY"


def test_warnings_are_raised_and_returned(lake):
    lake.create_table(SPEC | {"name": "u", "ties": "greatest_value"})
    with pytest.warns(tidegate.TidegateWarning, match="TIES"):
        result = lake.apply("u", [{"id": 1, "seq": 1, "city": city} for city in "ab"], batch_id="tie")
    assert [(warning.code, warning.count) for warning in result.warnings] == [("TIES", 1)]
    assert lake.batch("u", "tie").result.warnings == result.warnings


def test_errors_have_their_codes(lake, cli):
    lake.apply("t", EVENTS, batch_id="one")
    failures = {
        "TABLE_EXISTS": lambda: lake.create_table(cli.write("t.json", json.dumps(SPEC))),
        "TABLE_NOT_FOUND": lambda: lake.scan("missing"),
        "UNKNOWN_COLUMN": lambda: lake.read("t", columns=["town"]),
        "START_AFTER_LATEST": lambda: lake.changes("t", 9),
        "BATCH_CONTENT_MISMATCH": lambda: lake.apply("t", EVENTS[:1], batch_id="one"),
        "NULL_KEY": lambda: lake.apply("t", cli.write("bad.jsonl", [{"id": None, "seq": 1}]).as_uri()),
        "MISSING_SEQUENCE_BY": lambda: lake.create_table({"name": "u", "keys": ["id"]}),
    }
    for code, call in failures.items():
        with pytest.raises(tidegate.TidegateError) as caught:
            call()
        assert (caught.value.code, caught.value.retryable) == (code, False)
    assert caught.value.hint in str(pickle.loads(pickle.dumps(caught.value)))
    for data, error in [(7, TypeError), ([], ValueError), ("", FileNotFoundError), (["a", "file:///b"], ValueError)]:
        with pytest.raises(error):
            lake.apply("t", data)


def test_threads_share_a_connection(lake):
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda n: lake.apply("t", [{"id": n, "seq": 1, "city": "x"}]), range(6)))
    assert len({result.version for result in results}) == len(rows(lake)) == 6


def test_large_arrow_uploads_keep_their_values_however_they_are_cut(lake):
    count = 70_000
    ids = pa.array(range(count))
    columns = {"id": ids, "seq": ids.cast(pa.uint32()), "city": ids.cast(pa.large_string())}
    data = pa.table(columns | {"at": ids.cast(pa.timestamp("ms", "Asia/Tokyo"))})
    for name, size in [("whole", count), ("small", 100)]:
        lake.create_table({"name": name, "keys": ["id"], "sequence_by": "seq"})
        assert lake.apply(name, data.to_reader(max_chunksize=size)).inserted == count
        found = lake.read(name, order=True)
        assert found == data.cast(found.schema)


def test_results_have_aligned_buffers(lake):
    lake.apply("t", EVENTS)
    results = [lake.read("t"), lake.scan("t").read_all(), lake.get_rows("t", [1, 2]).rows]
    # The length of a name moves the buffers within their message.
    results += [lake.sql(f"SELECT id AS {'n' * length}, city FROM t") for length in range(1, 17)]

    chunks = [chunk for table in results for column in table.columns for chunk in column.chunks]
    assert [table.num_rows for table in results] == [2] * 19
    assert {buffer.address % 64 for chunk in chunks for buffer in chunk.buffers() if buffer} == {0}
