"""The hook runs each write once for each run of its task. These tests run in every supported release of Airflow."""

import json
from contextlib import contextmanager
from datetime import UTC, date, datetime
from types import SimpleNamespace

import pandas
import pytest
import tidegate

START = datetime(2026, 3, 1, tzinfo=UTC)


@pytest.fixture
def lake(serve, tmp_path, monkeypatch):
    node = serve()
    settings = {"conn_type": "tidegate", "host": node.endpoint, "extra": {"retry_timeout": 0}}
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps(settings))
    monkeypatch.setenv("AIRFLOW_CONN_SHOP", json.dumps(settings | {"schema": "shop"}))
    with tidegate.connect(node.endpoint) as connection:
        connection.sql("CREATE TABLE t (n INT)")
        yield connection


@pytest.fixture
def hook(lake):
    from tidegate.airflow import TidegateHook

    return TidegateHook


@pytest.fixture
def operators(lake):
    from airflow.providers.common.sql.operators import sql

    return sql


@pytest.fixture
def attempt(lake, monkeypatch):
    """Makes a try of a task the current one, as in a new process."""
    from tidegate.airflow import _task_ids

    @contextmanager
    def enter(try_number, max_tries=3, start=START, task_id="t", reschedule=False, xcom=None, **more):
        ids = {"dag_id": "d", "task_id": task_id, "run_id": "r", "map_index": -1}
        context = {
            "ti": SimpleNamespace(**ids, try_number=try_number, max_tries=max_tries),
            "task": SimpleNamespace(reschedule=reschedule),
            "dag_run": SimpleNamespace(start_date=start),
        }
        if xcom is not None:
            context["task"].deferrable = True
            context["ti"].xcom_push = lambda key, value: xcom.update({key: value})
            context["ti"].xcom_pull = lambda key, **_: xcom.get(key)
        with monkeypatch.context() as patch:
            patch.setattr(_task_ids, "get_current_context", lambda: context | more)
            patch.setattr(_task_ids, "_write_numbers", {})
            yield

    return enter


def numbers(lake, table="t"):
    return sorted(lake.read(table)["n"].to_pylist())


def test_a_task_that_resumes_continues_the_numbers_of_its_writes(hook, attempt, lake):
    xcom = {}
    for try_number in 1, 2:
        for _page in range(2):
            with attempt(try_number, xcom=xcom):
                hook().run("INSERT INTO t VALUES (1)")
    assert numbers(lake) == [1, 1]


def test_a_retry_repeats_no_write_although_its_queries_differ(hook, attempt, lake):
    with attempt(1):
        hook().run("INSERT INTO t VALUES (1)")
        assert hook().get_first("INSERT INTO t VALUES (2); SELECT count(*) FROM t") == (2,)
        hook().run("INSERT INTO t VALUES (1)")
    assert numbers(lake) == [1, 1, 2]

    with attempt(2), hook().get_conn() as connection:
        assert hook().get_records("SET x = 1; SELECT 'a; INSERT' -- DELETE") == [("a; INSERT",)]
        with pytest.raises(tidegate.TidegateError, match="TABLE_NOT_FOUND"):
            connection.sql("SELECT * FROM absent")
        assert connection.cursor().execute("INSERT INTO t VALUES (1)").rowcount == 1
        assert hook().get_first("INSERT INTO t VALUES (2); SELECT count(*) FROM t") == (3,)
        connection.session().sql("INSERT INTO t VALUES (1)")
        connection.sql("WITH s AS (SELECT 3) INSERT INTO t SELECT * FROM s")
    assert numbers(lake) == [1, 1, 2, 3]
    assert sorted(job.id.partition("#")[2] for job in lake.jobs() if "#" in job.id) == ["1", "2", "3", "4"]


@pytest.mark.parametrize(
    "second, count",
    [
        pytest.param({"try_number": 2}, 1, id="retried"),
        pytest.param({"try_number": 2, "max_tries": 4}, 2, id="cleared"),
        pytest.param({"try_number": 1, "start": datetime(2026, 3, 2, tzinfo=UTC)}, 2, id="run created again"),
        pytest.param({"try_number": 1, "task_id": "#" + "é" * 250}, 2, id="other task"),
        pytest.param({"try_number": 1, "loop": SimpleNamespace(index=2)}, 2, id="next iteration"),
        pytest.param({"try_number": 1, "reschedule": True}, 2, id="rescheduled sensor"),
    ],
)
def test_only_an_automatic_retry_shares_a_write(hook, attempt, lake, second, count):
    for arguments in ({"try_number": 1}, second):
        with attempt(**arguments):
            hook().run("INSERT INTO t VALUES (1)")
    assert numbers(lake) == [1] * count


def test_a_write_outside_a_task_always_runs(hook, lake):
    hook().run("INSERT INTO t VALUES (1)")
    hook("tidegate_default").run("INSERT INTO t VALUES (1)")
    assert numbers(lake) == [1, 1]


def test_only_an_error_that_cannot_pass_ends_the_retries(hook, attempt, monkeypatch, free_port):
    from tidegate.airflow._sdk import AirflowFailException

    with attempt(1):
        hook().run("INSERT INTO t VALUES (1)")
        with pytest.raises(AirflowFailException, match="UNKNOWN_COLUMN"):
            hook().run("SELECT absent FROM t")
    with attempt(2), pytest.raises(AirflowFailException, match="BATCH_CONTENT_MISMATCH"):
        hook().run("INSERT INTO t VALUES (2)")

    down = {"conn_type": "tidegate", "host": f"http://127.0.0.1:{free_port()}", "extra": {"retry_timeout": 0}}
    monkeypatch.setenv("AIRFLOW_CONN_DOWN", json.dumps(down))
    with pytest.raises(tidegate.TidegateError, match="UNAVAILABLE") as raised:
        hook("down").run("SELECT 1")
    assert not isinstance(raised.value, AirflowFailException)


def test_the_common_operators_and_checks_work(operators, lake):
    from airflow.providers.common.sql.sensors.sql import SqlSensor

    def execute(operator, **arguments):
        return operator(task_id="t", conn_id="tidegate_default", **arguments).execute({})

    assert execute(operators.SQLExecuteQueryOperator, sql="INSERT INTO t VALUES (?), (?)", parameters=[4, 5]) is None
    assert execute(operators.SQLExecuteQueryOperator, sql="SELECT n FROM t ORDER BY n") == [(4,), (5,)]
    execute(operators.SQLValueCheckOperator, sql="SELECT sum(n) FROM t", pass_value=9)
    execute(operators.SQLTableCheckOperator, table="t", checks={"rows": {"check_statement": "COUNT(*) = 2"}})
    columns = {"n": {"null_check": {"equal_to": 0}, "unique_check": {"equal_to": 0}, "max": {"leq_to": 5}}}
    execute(operators.SQLColumnCheckOperator, table="t", column_mapping=columns)
    execute(SqlSensor, sql="SELECT count(*) FROM t", timeout=0)
    with pytest.raises(Exception, match="Test failed"):
        execute(operators.SQLCheckOperator, sql="SELECT max(n) < 5 FROM t")


def test_the_schema_and_the_database_select_the_namespace(operators, lake):
    create = {"task_id": "t", "conn_id": "shop", "sql": "CREATE TABLE u AS SELECT 1 AS n"}
    operators.SQLExecuteQueryOperator(**create).execute({})
    operators.SQLExecuteQueryOperator(**create, database="main").execute({})
    assert lake.tables() == ["main.shop.u", "shop.u", "t"]


def test_inserted_rows_commit_together_and_once(hook, attempt, lake):
    lake.sql("CREATE TABLE u (`the day` DATE, n INT, name STRING)")
    rows = [(number, date(2026, 3, 1), "it's ${x}") for number in range(1500)]
    for try_number in (1, 2):
        with attempt(try_number):
            hook().insert_rows("u", iter(rows), ["n", "the day", "name"])

    assert hook().get_records("SELECT n, `the day`, name FROM u ORDER BY n") == rows
    assert lake.describe("u").version == 1


def test_data_frames_are_read_and_written(hook, lake):
    lake.sql("INSERT INTO t VALUES (1), (2)")
    frame = hook().get_df("SELECT n, 'x' AS name FROM t WHERE n > ?", [1])
    pandas.testing.assert_frame_equal(frame, pandas.DataFrame({"n": [2], "name": ["x"]}), check_dtype=False)

    with hook().get_sqlalchemy_engine().connect() as connection:
        assert connection.exec_driver_sql("SELECT sum(n), '${x}' FROM t").fetchall() == [(3, "${x}")]
