"""A mirror's status and alerts report only what was measured, and its errors arrive whole."""

import pytest
from support.mirror_verification import configure
from support.webhook_receiver import receiving


def status(db):
    return db.cli.json("pipeline", "status", "shop")


def states(db):
    found = status(db)
    return {table["state"] for table in found["tables"] + found["source_tables"]}


def recoveries(db):
    return [event for event in db.cli.json("pipeline", "events", "shop") if event["kind"] == "recovered"]


def test_a_lost_slot_fails_the_tables_until_a_batch_has_completed(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    with receiving() as hook:
        cli.env["HOOK"] = hook.url
        configure(db, "notify: {url: 'env:HOOK', max_retained_wal: 1B}")
        db.sync()
        assert hook.alerts("raised") == [("wal_retained", None)]
        db.admin(f"SELECT pg_drop_replication_slot('{db.slots()[0]}')")
        assert "EXPIRED" in db.sync(code=None)
        cli.run("pipeline", "recopy", "shop", "--table", "shop.t")
        assert states(db) == {"failed"}
        assert "EXPIRED" in db.sync(code=None)
        cli.run("pipeline", "recopy", "shop")
        assert hook.alerts("resolved") == recoveries(db) == []
        db.sync()
        assert hook.alerts("resolved") == [("pipeline_failed", None)]
    assert states(db) == {"following"} and len(recoveries(db)) == 1
    db.assert_mirrored("t")


@pytest.mark.core
def test_a_node_returns_all_of_the_set_up_sql(db, cli, serve):
    # The mirror's role neither owns these tables nor may read them.
    db.admin("".join(f"CREATE TABLE {'t' * 50}{number} (n int);" for number in range(30)))
    db.pipeline()
    node = serve()
    for command in [("validate",), ("run", "--once")]:
        local = cli.run("pipeline", *command, "-f", "shop.yaml", code=None)
        remote = node.run("pipeline", *command, "-f", "shop.yaml", code=local.returncode)
        hint = local.stderr.partition("hint: ")[2]
        assert len(hint) > 1500 and hint in remote.stderr
