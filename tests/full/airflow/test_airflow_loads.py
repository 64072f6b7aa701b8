"""The apply operator reruns and skips days. These tests run in every supported release of Airflow."""

import json
import shutil
from types import SimpleNamespace

import pytest
import tidegate

CONTEXT = {"ti": SimpleNamespace(dag_id="d", task_id="t", run_id="r", map_index=-1)}


@pytest.fixture
def lake(serve, tmp_path, monkeypatch):
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "generic", "host": node.endpoint}))
    with tidegate.connect(node.endpoint) as connection:
        connection.sql("CREATE TABLE t (n INT)")
        yield connection


@pytest.fixture
def sdk(lake):
    from tidegate.airflow import _sdk

    return _sdk


@pytest.fixture(params=["", "file://"], ids=["upload", "url"])
def day(request, tmp_path):
    return f"{request.param}{tmp_path}/day/"


def load(sources, table="t", **options):
    from tidegate.airflow import TidegateApplyOperator

    task = TidegateApplyOperator(task_id="t", table=table, sources=sources, deferrable=False, **options)
    return task.execute(CONTEXT)


def test_a_rerun_applies_only_the_late_file(lake, cli, day, tmp_path):
    cli.write("day/a.jsonl", [{"n": 1}])
    results = [load(day), load(day)]
    cli.write("day/b.jsonl", [{"n": 2}, {"n": 3}])
    results += [load(day), load(day)]

    found = [(result["version"], result["inserted"], result["repeated"]) for result in results]
    assert found == [(1, 1, False), (1, 1, True), (2, 2, False), (2, 2, True)]
    shutil.rmtree(tmp_path / "day")
    assert load(day)["repeated"]
    assert sorted(lake.read("t")["n"].to_pylist()) == [1, 2, 3]


def test_a_day_that_was_loaded_as_a_plain_batch_is_recognized(lake, cli, day):
    cli.write("day/a.jsonl", [{"n": 1}])
    # Release 0.7.0 loaded this task's day so.
    lake.apply("t", day, "airflow/d/t/r/c4d378ebc4d1dc3e")
    assert (load(day)["repeated"], lake.read("t").num_rows) == (True, 1)


def test_a_grown_file_is_continued_and_a_corrected_one_is_not_retried(lake, cli, day, sdk):
    cli.write("day/a.jsonl", [{"n": 1}])
    load(day)
    cli.write("day/a.jsonl", [{"n": 1}, {"n": 2}])
    assert load(day)["inserted"] == 1
    cli.write("day/a.jsonl", [{"n": 3}, {"n": 2}])
    with pytest.raises(sdk.AirflowFailException, match="(?s)TABLE_WOULD_DIFFER.*CHANGED_FILE"):
        load(day)
    assert sorted(lake.read("t")["n"].to_pylist()) == [1, 2]


def test_a_day_that_is_deleted_before_each_load_is_loaded_once(lake, cli, day):
    cli.write("day/a.jsonl", [{"n": 1}])
    for _ in range(3):
        lake.sql("DELETE FROM t WHERE n = 1")
        assert [load(day, force=True)["repeated"] for _ in range(2)] == [False, True]
        assert lake.read("t").num_rows == 1


def test_a_day_without_files_is_skipped_or_retried(lake, cli, day, sdk):
    with pytest.raises((tidegate.TidegateError, FileNotFoundError), match="NOT_FOUND|No data files") as raised:
        load(day)
    assert not isinstance(raised.value, sdk.AirflowFailException)

    with pytest.raises(sdk.AirflowSkipException):
        load(day, skip_if_missing=True)
    cli.write("day/_SUCCESS", "")
    with pytest.raises(sdk.AirflowSkipException):
        load(day, skip_if_missing=True)


def test_a_skip_hides_neither_other_sources_nor_other_errors(lake, cli, day, sdk):
    with pytest.raises(sdk.AirflowFailException, match="expected one source, found 2"):
        load([day, day], skip_if_missing=True)
    cli.write("day/a.jsonl", [{"n": 1}])
    with pytest.raises(sdk.AirflowFailException, match="TABLE_NOT_FOUND"):
        load(day, table="absent", skip_if_missing=True)


def test_a_snapshot_is_applied_once_all_its_files_are_finished(lake, cli, day, sdk):
    lake.create_table({"name": "s", "keys": ["n"], "mode": "snapshot"})
    cli.write("day/a.jsonl", [{"n": 1}])
    unfinished = cli.write("day/b.jsonl.tmp", [{"n": 2}])
    with pytest.raises(tidegate.TidegateError, match="still being written") as raised:
        load(day, table="s", snapshot_version=1)
    assert not isinstance(raised.value, sdk.AirflowFailException)

    unfinished.rename(unfinished.with_suffix(""))
    assert load(day, table="s", snapshot_version=1)["inserted"] == 2
