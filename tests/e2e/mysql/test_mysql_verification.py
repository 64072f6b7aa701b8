"""Changes that bypass the binlog."""

import json

import pytest
from support.mirror_verification import configure, last_equal, statuses, verified, verify_events
from support.webhook_receiver import receiving

pytestmark = pytest.mark.background_work

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')"


@pytest.mark.core
def test_an_unlogged_change_is_found_repaired_and_reported(db, eventually):
    db.sql(TABLE)
    configure(db, "verify: {repair: true}\nnotify: {url: 'env:HOOK'}")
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
    settings = "verify: {{interval: {}, repair: true, max_delete_fraction: 0.5}}"
    trigger = "{interval: 100ms, max_events: 2}"
    # A second pass could compare its first range before the delete, and find only one row missing.
    configure(db, settings.format("1h"), trigger=trigger)
    with db.running():
        eventually(lambda: statuses(db) == {"t": "equal"})
    db.sql("SET sql_log_bin = 0; DELETE FROM t")
    configure(db, settings.format("1s"), trigger=trigger)
    with db.running():
        eventually(lambda: verified(db)["t"]["differences"] == 3)
    assert "not repaired: the source lacks 3 of its 3 rows" in verify_events(db)[-1]
    assert last_equal(db)[0]
    assert "TOO_MANY_DELETES" in cli.run("pipeline", "verify", "shop", "--repair", code=None).stderr
    assert len(cli.rows("shop.t")) == 3
