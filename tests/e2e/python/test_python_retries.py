"""The Python client repeats a write or a day's files without applying anything twice."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidegate

ENDLESS_INSERT = "INSERT INTO t SELECT count(*) FROM range(1000000000000) WHERE hash(id) = 1"


@pytest.fixture
def lake(serve, tmp_path):
    with tidegate.connect(serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)}).endpoint) as connection:
        connection.sql("CREATE TABLE t (n BIGINT)")
        yield connection


def numbers(lake):
    return sorted(lake.read("t")["n"].to_pylist())


@pytest.mark.core
def test_a_retry_id_runs_each_write_once_and_every_query(lake):
    script = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2); SELECT sum(n) AS total FROM t"
    assert lake.sql(script, retry_id="day").to_pylist() == [{"total": 3}]
    for _ in range(2):
        assert lake.cursor().execute("INSERT INTO t VALUES (?)", [4], retry_id="cursor").rowcount == 1
    assert lake.sql(script, retry_id="day").to_pylist() == [{"total": 7}]

    job = lake.job("day#2")
    assert (job.kind, job.statement, job.state, job.wait()) == ("statement", "INSERT", "succeeded", None)
    with pytest.raises(tidegate.TidegateError, match="BATCH_CONTENT_MISMATCH"):
        lake.sql("INSERT INTO t VALUES (5)", retry_id="day")


@pytest.mark.parametrize("retry_id", [None, "endless"])
def test_a_running_statement_is_listed_and_cancelled(lake, eventually, retry_id):
    # Nothing waits for the thread, so that a failure of this test stops the node.
    running = ThreadPoolExecutor().submit(lake.sql, ENDLESS_INSERT, retry_id=retry_id)
    [job] = eventually(lambda: [job for job in lake.jobs() if not job.finished])
    job.cancel()
    assert (job.statement, running.exception(60).code) == ("INSERT", "CANCELLED")

    with pytest.raises(tidegate.TidegateError, match="CANCELLED"):
        job.wait()
    assert numbers(lake) == []


@pytest.mark.parametrize("scheme", ["", "file://"], ids=["upload", "url"])
def test_every_submission_of_a_day_has_a_job_and_applies_only_new_files(lake, cli, tmp_path, scheme):
    def submit():
        batch = lake.submit("t", f"{scheme}{tmp_path}/day", "day", new_files=True)
        result = lake.job(batch.job_id).wait()
        return result.version, result.inserted

    cli.write("day/a.jsonl", [{"n": 1}])
    assert [submit(), submit()] == [(1, 1), (1, 1)]
    cli.write("day/b.jsonl", [{"n": 2}, {"n": 3}])
    assert [submit(), submit()] == [(2, 2), (2, 2)]
    assert numbers(lake) == [1, 2, 3]


def test_an_archived_directory_does_not_hide_the_new_files_of_another(lake, cli, tmp_path):
    sources = [cli.write(f"{name}/{name}.jsonl", [{"n": 1}]).parent for name in ("east", "west")]
    lake.apply("t", sources, "day", new_files=True)
    shutil.rmtree(tmp_path / "east")
    cli.write("west/late.jsonl", [{"n": 2}])

    assert lake.apply("t", sources, "day", new_files=True).inserted == 1
    assert numbers(lake) == [1, 1, 2]


def test_new_files_refuses_rows(lake):
    with pytest.raises(ValueError, match="new_files: expected paths or URLs"):
        lake.apply("t", [{"n": 1}], "day", new_files=True)
