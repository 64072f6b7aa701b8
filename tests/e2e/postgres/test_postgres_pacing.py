"""A mirror with `trigger.max_interval`."""

import pytest
from support import mirror_pacing

TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT n, n FROM generate_series(1, 100) n"


@pytest.mark.core
def test_later_runs_keep_the_flag(db, cli):
    db.sql(TABLE)
    command = ["mirror", "env:PG_URL", "--name", "shop"]
    cli.run(*command, "--max-interval", "5m", "--once")
    db.assert_mirrored("t")
    assert 'trigger: {max_interval: "5m"}' in cli.run(*command, "--print").stdout
    assert 'trigger: {max_interval: "1s"}' in cli.run(*command, "--max-interval", "1s", "--print").stdout


def test_a_paced_mirror_stays_exact_through_kills(db, eventually):
    db.sql(TABLE)
    db.pipeline(trigger="{interval: 10ms, max_interval: 1m}")
    for number in range(1, 4):
        with db.running():
            eventually(lambda: not db.differences("t"))
            db.sql(f"UPDATE t SET n = n + 1 WHERE id % 3 = 0; DELETE FROM t WHERE id = {number}")
    db.sync()
    db.assert_mirrored("t")
    assert db.recopies() == {}


def test_only_need_ends_a_long_wait(db, eventually):
    db.sql("CREATE TABLE visits (n bigint); ALTER TABLE visits REPLICA IDENTITY FULL")
    mirror_pacing.assert_only_need_ends_the_wait(db, eventually)
