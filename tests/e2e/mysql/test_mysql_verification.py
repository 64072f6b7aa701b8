"""Changes that bypass the binlog."""

import itertools
import json

import pytest
from support.mirror_verification import configure, failed_sources, last_equal, statuses, verified, verify_events
from support.webhook_receiver import receiving

pytestmark = pytest.mark.background_work

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')"


@pytest.mark.core
def test_an_unlogged_change_is_found_repaired_and_reported(db, eventually):
    db.sql(TABLE)
    configure(db, "notify: {url: 'env:HOOK'}")
    db.sync()
    db.sql("SET sql_log_bin = 0; UPDATE t SET v = 'confidential' WHERE id = 2")
    with receiving() as hook:
        db.cli.env["HOOK"] = hook.url
        with db.running():
            eventually(lambda: hook.alerts("resolved"), 300)
    db.assert_mirrored("t")
    assert hook.alerts("raised") == hook.alerts("resolved") == [("table_differs", "shop.t")]
    assert "1 different rows; repairing it" in hook.messages[0]["text"]
    assert "confidential" not in json.dumps(hook.messages)
    assert statuses(db) == {"t": "equal"}


def test_no_repair_follows_a_source_that_was_emptied(db, cli, eventually):
    db.sql(TABLE)
    settings = "verify: {{interval: {}}}"
    trigger = "{interval: 100ms, max_events: 2}"
    # A second pass could compare its first range before the delete, and find only one row missing.
    configure(db, settings.format("1h"), trigger=trigger)
    with db.running():
        eventually(lambda: statuses(db) == {"t": "equal"})
    db.sql("SET sql_log_bin = 0; DELETE FROM t")
    configure(db, settings.format("1s"), trigger=trigger)
    with db.running():
        eventually(lambda: failed_sources(db) == [f"{db.name}.t"])
    assert verified(db)["t"]["differences"] == 3
    assert "not repaired: the source lacks 3 of its 3 rows" in verify_events(db)[-1]
    assert last_equal(db)[0]
    assert "TOO_MANY_DELETES" in db.sync(code=None)

    db.sql("INSERT INTO t VALUES (4, 'd')")
    configure(db, "verify: {repair: false}")
    db.sync()
    assert "TOO_MANY_DELETES" in cli.run("pipeline", "verify", "shop", "--repair", code=None).stderr
    assert len(cli.rows("shop.t")) == 4


def test_a_single_run_repairs_ranges_of_text_and_unsigned_keys(db):
    names = ["a", "B", "c", "D", "é", "F", "g"]
    db.sql("CREATE TABLE texts (id varchar(9) PRIMARY KEY, n int); CREATE TABLE big (id bigint unsigned PRIMARY KEY)")
    db.sql("".join(f"INSERT INTO texts VALUES ('{name}', 0);" for name in names))
    db.sql("".join(f"INSERT INTO big VALUES ({2**64 - n});" for n in range(1, 8)) + "ANALYZE TABLE texts, big")
    db.sync()
    db.sql(
        "SET sql_log_bin = 0; UPDATE texts SET n = 1 WHERE id = 'D'; DELETE FROM texts WHERE id = 'B';"
        f"DELETE FROM big WHERE id = {2**64 - 4}"
    )
    configure(db, "verify: {interval: 1ms}", trigger="{max_events: 2}")
    # Each run verifies for only three seconds.
    for _ in range(10):
        db.sync()
        if statuses(db) == {"big": "equal", "texts": "equal"}:
            break
    db.assert_mirrored("big", "texts")


def test_continual_unlogged_writes_do_not_stop_a_table(db, eventually):
    db.sql(TABLE)
    configure(db, "verify: {interval: 100ms}")
    db.sync()
    values = itertools.count()

    def was_repaired_often():
        db.sql(f"SET sql_log_bin = 0; UPDATE t SET v = '{next(values)}' WHERE id = 2")
        assert failed_sources(db) == []
        return sum("repairing it" in message for message in verify_events(db)) > 3

    with db.running():
        eventually(was_repaired_often)
        eventually(lambda: not db.differences("t"))
