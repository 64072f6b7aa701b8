"""The Spark connector's commits against a node, without Spark. tests/full/spark-connector runs Spark itself."""

import json
import os
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pytest
import tidegate
from tidegate.spark._commit import WriteId, commit
from tidegate.spark._options import Options
from tidegate.spark._staging import Staging


class Sink:
    """Plays Spark's tasks and driver for the append table `t`, which shows every repeated row."""

    def __init__(self, node, directory):
        self.node, self.directory = node, directory / "t"
        self.options = Options("t", str(directory), node.endpoint, retry_timeout=0.2)
        self.staging = Staging(str(directory), "t")

    def stage(self, write, *ids):
        return self.staging.write(write.batch_id, [pa.record_batch({"id": pa.array(ids, pa.int64())})])

    def write(self, write, *ids):
        commit(self.options, write, [self.stage(write, *ids)])

    def state(self):
        """The version, the rows and the staged files."""
        ids = sorted(row["id"] for row in self.node.json("read", "t"))
        return self.node.json("table", "describe", "t")["version"], ids, sorted(os.listdir(self.directory))


@pytest.fixture
def sink(cli, serve):
    (directory := cli.cwd / "staging area").mkdir()
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(directory)})
    node.create({"name": "t", "mode": "append", "schema": [{"name": "id", "type": "long"}]})
    return Sink(node, directory)


def micro_batch(number, query="q", name=None):
    return WriteId.of_query(query, name, number)


@pytest.mark.core
def test_only_the_files_of_successful_attempts_are_committed(sink):
    write = micro_batch(0)
    names = [sink.stage(write, 1, 2), sink.stage(write, 3)]
    sink.stage(write, 3)
    (sink.directory / sink.stage(write, 1, 2)).write_bytes(b"PAR1")
    commit(sink.options, write, names)
    assert sink.state() == (1, [1, 2, 3], [])


@pytest.mark.parametrize("write", [micro_batch(0), WriteId("day-1")], ids=["stream", "batch"])
def test_a_replay_with_other_bytes_gives_no_second_version(sink, write, caplog):
    sink.write(write, 1, 2)
    commit(sink.options, write, [sink.stage(write, 2), sink.stage(write, 1)])
    assert sink.state() == (1, [1, 2], [])
    assert "already committed" in caplog.text


@pytest.mark.parametrize("write", [micro_batch(0), WriteId("day-1")], ids=["stream", "batch"])
def test_a_replay_with_another_number_of_rows_fails_or_leaves_a_warning(sink, write):
    sink.write(write, 1, 2)
    with pytest.raises(tidegate.TidegateError, match="BATCH_CONTENT_MISMATCH.*has 2 rows, but its replay has 1"):
        sink.write(write, 1)
    assert sink.state() == (1, [1, 2], [])
    lenient = replace(sink.options, on_replay_mismatch="warn")
    commit(lenient, write, [sink.stage(write, 1, 2), sink.stage(write, 3)])
    assert sink.state()[1:] == ([1, 2], [])
    [warning] = sink.node.json("table", "describe", "t")["warnings"]
    assert warning["code"] == "REPLAY_MISMATCH"
    assert f"batch {write.batch_id} has 2 rows in version 1, but a replay with 3 rows" in warning["message"]


@pytest.mark.parametrize("write", [micro_batch(0), WriteId("day-1")], ids=["stream", "batch"])
def test_a_table_with_a_key_applies_a_replay_with_another_number_of_rows_once(sink, write):
    sink.node.create({"name": "k", "keys": ["id"], "sequence_by": "id"})
    options, staging = replace(sink.options, table="k"), Staging(sink.options.staging, "k")

    def write_rows(options, *ids):
        commit(options, write, [staging.write(write.batch_id, [pa.record_batch({"id": ids})])])

    write_rows(options, 1)
    with pytest.raises(tidegate.TidegateError, match="BATCH_CONTENT_MISMATCH"):
        write_rows(replace(options, on_replay_mismatch="fail"), 1, 2)
    for _ in range(2):
        write_rows(options, 1, 2)
    assert sink.node.rows("k") == [{"id": 1}, {"id": 2}]
    assert (sink.node.json("table", "describe", "k")["version"], staging.files()) == (2, [])


def test_rows_that_the_table_did_not_keep_are_not_a_mismatch(sink):
    rules = {"apply_as_deletes": "n = 0", "on_invalid": "quarantine"}
    expectations = [{"name": "small", "expect": "n < 9", "on_violation": "drop"}]
    sink.node.create({"name": "k", "keys": ["id"], "sequence_by": "n", "expectations": expectations, **rules})
    options = replace(sink.options, table="k", on_replay_mismatch="fail")
    staging = Staging(options.staging, "k")
    rows = pa.record_batch({"id": [1, 1, 1, None, 2, 3], "n": [1, 2, 2, 1, 0, 9]})
    for tasks in ([rows], [rows[:2], rows[2:]]):
        commit(options, WriteId("day-1"), [staging.write("day-1", [task]) for task in tasks])
    assert sink.node.rows("k") == [{"id": 1, "n": 2}]


@pytest.mark.parametrize("tasks", [3_500, pytest.param(100_000, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])])
def test_a_write_of_many_tasks_is_one_job(sink, tasks):
    # With this id, the URLs of 3,500 files exceed the 1 MiB of a job.
    write = micro_batch(0, "q" * 36, "n" * 128)
    names = [sink.stage(write, task) for task in range(tasks)]
    sink.stage(write, 0)
    (sink.directory / sink.stage(write, 1)).write_bytes(b"PAR1")
    commit(sink.options, write, names)
    assert [job["state"] for job in sink.node.json("job", "list")] == ["succeeded"]
    assert sink.state() == (1, list(range(tasks)), [])


def test_a_manifest_is_checked_like_a_request(sink):
    staged = sink.staging.url(sink.stage(micro_batch(0), 1))
    outside = sink.node.write("outside.jsonl", [{"id": 2}])
    manifest = sink.staging.url("list.json")
    with sink.options.connect() as lake:
        for content, message in [
            ({"urls": [staged, f"file://{outside}"]}, "PERMISSION_DENIED"),
            ({"urls": [staged, f"{staged}.absent"]}, "NOT_FOUND"),
            ({"urls": []}, "at least one source"),
            ({"urls": [manifest], "format": "manifest"}, "cannot list manifests"),
            ({"urls": "secret"}, "list.json: line 1, column 17: expected a JSON object"),
        ]:
            (sink.directory / "list.json").write_text(json.dumps(content))
            with pytest.raises(tidegate.TidegateError, match=message) as caught:
                lake.apply("t", manifest, format="manifest")
            assert "secret" not in str(caught.value)
    assert sink.state()[:2] == (0, [])


def test_a_replay_is_recognized_after_its_id_has_left_the_latest_batches(sink):
    sink.write(micro_batch(0), -1)
    with tidegate.connect(sink.node.endpoint) as lake:
        for number in range(260):
            lake.apply("t", sink.node.write(f"{number}.jsonl", [{"id": number}]))
    sink.options = replace(sink.options, on_replay_mismatch="warn")
    sink.write(micro_batch(0), -1, -1)
    assert sink.state()[1:] == (list(range(-1, 260)), [])
    assert [warning["code"] for warning in sink.node.json("table", "describe", "t")["warnings"]] == ["REPLAY_MISMATCH"]


def test_a_new_checkpoint_and_other_writers_have_their_own_numbers(sink):
    writes = [micro_batch(0, "new"), micro_batch(0, name="1"), WriteId("day-1")]
    names = [sink.stage(write, number) for number, write in enumerate(writes)]
    sink.write(micro_batch(0), 10)
    sink.write(micro_batch(1), 11)
    assert sink.state() == (2, [10, 11], sorted(names))
    for write, name in zip(writes, names, strict=True):
        commit(sink.options, write, [name])
    assert sink.state() == (5, [0, 1, 2, 10, 11], [])


def test_a_rewound_checkpoint_fails_instead_of_dropping_rows(sink):
    sink.write(micro_batch(0), 1)
    sink.write(micro_batch(2), 2)
    sink.write(micro_batch(7, "other"), 3)
    with pytest.raises(tidegate.TidegateError, match="(?s)at micro-batch 0.*micro-batch 2.*new checkpoint"):
        sink.write(micro_batch(0), 4)
    sink.write(micro_batch(2), 5)
    assert sink.state() == (3, [1, 2, 3], [])


def test_an_empty_micro_batch_gives_no_version_and_removes_earlier_files(sink):
    sink.write(micro_batch(0), 1)
    sink.stage(micro_batch(0), 1)
    later = sink.stage(micro_batch(2), 2)
    assert sink.stage(micro_batch(1)) is None
    commit(sink.options, micro_batch(1), [])
    assert sink.state() == (1, [1], [later])


def test_files_of_other_writers_are_removed_once_all_of_a_batch_are_old(sink):
    slow = [sink.stage(WriteId("slow"), 1), sink.stage(WriteId("slow"), 2)]
    (sink.directory / "own.parquet").touch()
    for name in [sink.stage(micro_batch(3, "dead"), 1), slow[0], "own.parquet"]:
        os.utime(sink.directory / name, (0, time.time() - 169 * 3600))
    sink.write(micro_batch(0), 5)
    assert sink.state() == (1, [5], sorted([*slow, "own.parquet"]))


def test_a_rejected_batch_leaves_no_files_and_can_be_written_again(sink):
    with pytest.raises(tidegate.TidegateError, match="INVALID_VALUE"):
        write = micro_batch(0)
        commit(sink.options, write, [sink.staging.write(write.batch_id, [pa.record_batch({"id": ["one"]})])])
    assert sink.state() == (0, [], [])
    sink.write(micro_batch(0), 1)
    assert sink.state() == (1, [1], [])


def test_a_missing_file_fails_the_whole_batch(sink):
    names = [sink.stage(micro_batch(0), 1), sink.stage(micro_batch(0), 2)]
    (sink.directory / names[1]).unlink()
    with pytest.raises(tidegate.TidegateError, match="NOT_FOUND"):
        commit(sink.options, micro_batch(0), names)
    assert sink.state() == (0, [], [])


def test_files_stay_while_the_outcome_is_unknown(sink, free_port):
    name = sink.stage(micro_batch(0), 1)
    with pytest.raises(tidegate.TidegateError, match="UNAVAILABLE"):
        commit(replace(sink.options, endpoint=f"http://127.0.0.1:{free_port()}"), micro_batch(0), [name])
    assert sink.state() == (0, [], [name])


def test_a_write_that_fails_in_an_outage_does_not_commit_later(cli, start_cluster):
    (directory := cli.cwd / "staging").mkdir()
    settings = {"TIDEGATE_SOURCES_DIRECTORIES": str(directory)}
    [node] = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=settings).nodes
    node.create({"name": "t", "mode": "append", "schema": [{"name": "id", "type": "long"}]})
    sink = Sink(node, directory)
    sink.options = replace(sink.options, retry_timeout=0)
    with pytest.raises(tidegate.TidegateError, match="the cluster has no worker"):
        sink.write(WriteId("write"), 1)
    assert [job["state"] for job in node.json("job", "list")] == ["cancelled"]


def test_a_failed_task_removes_its_file(tmp_path):
    def batches():
        yield pa.record_batch({"id": pa.repeat(1, 5_000_000)})
        assert len(os.listdir(tmp_path / "t")) == 1
        raise RuntimeError("bad row")

    with pytest.raises(RuntimeError, match="bad row"):
        Staging(str(tmp_path), "t").write("day-1", batches())
    assert os.listdir(tmp_path / "t") == []


def test_a_token_is_read_from_a_variable_or_a_file(cli, serve, monkeypatch):
    token = cli.run("token", "create", "etl", "--role", "writer", "--file", "tokens.yaml").stdout.strip()
    node = serve(env={"TIDEGATE_AUTH_TOKENS_FILE": "tokens.yaml"})
    given = {"table": "t", "staging": "/staging", "endpoint": node.endpoint, "checkpointLocation": "/c"}
    with pytest.raises(ValueError, match="ETL_TOKEN is not set"):
        Options.parse(given | {"token": "env:ETL_TOKEN"}).connect()
    monkeypatch.setenv("ETL_TOKEN", token)
    for reference in ("env:ETL_TOKEN", f"file:{cli.write('token', token)}"):
        with Options.parse(given | {"token": reference}).connect() as lake:
            assert lake.tables() == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"token": "secret"}, "expected env:VARIABLE or file:PATH"),
        ({"staging": "s3://key:secret@bucket/in"}, "expected an absolute path or s3://"),
        ({"staging": "s3://bucket/in?key=secret"}, "expected an absolute path or s3://"),
        ({"staging": "relative"}, "expected an absolute path or s3://"),
        ({"staging": ""}, "option staging is required"),
        ({"name": "a/b"}, "option name: expected 1 to 128"),
        ({"on_replay_mismatch": "secret"}, "expected warn or fail"),
        ({"orphan_hours": 0}, "expected a positive number"),
        ({"batch_id": "day-1"}, "unexpected keyword argument 'batch_id'"),
    ],
)
def test_invalid_options_are_rejected_without_their_values(options, message):
    with pytest.raises((ValueError, TypeError), match=message) as caught:
        tidegate.spark.foreach_batch("t", **{"staging": "/staging"} | options)
    assert "secret" not in str(caught.value)


def test_a_misspelled_option_is_rejected():
    with pytest.raises(ValueError, match="unknown option batchId: did you mean batch_id"):
        Options.parse({"table": "t", "staging": "/staging", "batchId": "day-1"})


def test_importing_the_package_does_not_import_pyspark(tmp_path):
    (tmp_path / "pyspark.py").write_text("raise SystemExit(3)")
    env = os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{Path(tidegate.__file__).parents[1]}"}
    script = "import tidegate; tidegate.spark.foreach_batch; print('imported'); tidegate.spark.TidegateDataSource"
    done = subprocess.run([sys.executable, "-c", script], env=env, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (3, "imported\n")
