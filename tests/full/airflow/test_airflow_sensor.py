"""The sensor waits for a version, a watermark or a view. These tests run in every supported release of Airflow."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
import tidegate
from airflow_rig import deferred_trigger, first_event


@pytest.fixture
def lake(serve, tmp_path, monkeypatch):
    node = serve()
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path / "airflow"))
    monkeypatch.setenv("AIRFLOW_CONN_TIDEGATE_DEFAULT", json.dumps({"conn_type": "generic", "host": node.endpoint}))
    with tidegate.connect(node.endpoint) as connection:
        yield connection


@pytest.fixture
def sensor(lake):
    from tidegate.airflow import TidegateTableSensor

    return lambda table="t", **arguments: TidegateTableSensor(task_id="s", table=table, poke_interval=0.1, **arguments)


def load(lake, sequence, sequence_by="seq"):
    lake.create_table({"name": "t", "keys": ["id"], "sequence_by": sequence_by}, exist_ok=True)
    lake.apply("t", [{"id": 1, "seq": sequence, "line": 99}])


def test_a_deferred_sensor_waits_for_the_table_and_its_version(sensor, lake):
    trigger = deferred_trigger(sensor(min_version="2"), {})
    load(lake, 5)
    assert not sensor(min_version="2", deferrable=False).poke({})

    load(lake, 7)
    assert sensor().execute_complete({}, first_event(trigger)) == {"version": 2, "watermark": 7}
    assert sensor(min_version=2, min_watermark=7).execute({}) == {"version": 2, "watermark": 7}


@pytest.mark.parametrize(
    "sequence, reached, not_reached",
    [
        (10, "9", "11"),
        (2**60, 2**60, 2**60 + 1),
        (Decimal("10.50"), 9.75, "10.51"),
        (date(2026, 3, 1), "2026-03-01 00:00:00+00:00", date(2026, 3, 2)),
        (datetime(2026, 3, 1, 12, tzinfo=UTC), "2026-03-01 14:00:00+02:00", "2026-03-01 12:00:00.000001"),
        (datetime(2026, 3, 1, 12), datetime(2026, 3, 1, 12, tzinfo=UTC), "2026-03-01T08:00:00-05:00"),
        ("b", "ab", "ba"),
    ],
)
@pytest.mark.parametrize("sequence_by", ["seq", ["seq", "line"]], ids=["one column", "two columns"])
def test_a_watermark_is_compared_by_value(sensor, lake, sequence, sequence_by, reached, not_reached):
    load(lake, sequence, sequence_by)
    found = [sensor(min_watermark=goal, deferrable=False).poke({}) for goal in (reached, not_reached)]
    assert found == [True, False]


def test_a_view_is_current_once_it_is_refreshed(sensor, lake):
    load(lake, 1)
    lake.sql("CREATE MATERIALIZED VIEW v AS SELECT max(seq) AS seq FROM t")
    load(lake, 2)
    trigger = deferred_trigger(sensor("v", current=True), {})

    lake.sql("REFRESH MATERIALIZED VIEW v")
    assert first_event(trigger) == {"version": lake.describe("v").version, "watermark": None}


@pytest.mark.parametrize(
    "goal, message",
    [({"current": True}, "expects a materialized view"), ({"min_watermark": "2026-03-01"}, "min_watermark like 1,")],
)
def test_a_goal_that_cannot_be_reached_fails_at_once(sensor, lake, goal, message):
    from tidegate.airflow._sdk import AirflowFailException

    load(lake, 1)
    with pytest.raises(AirflowFailException, match=message):
        sensor(**goal).execute({})
