"""A mirror whose data directory is restored or lost."""

import pytest
from support.mirror_recovery import assert_recovery_needs_no_copy, create_tables, lose_metadata


@pytest.mark.parametrize("has_backup", [True, pytest.param(False, marks=pytest.mark.core)])
def test_recovery_needs_no_copy(db, has_backup):
    assert_recovery_needs_no_copy(db, has_backup)


def test_recovery_reports_a_purged_binlog(db, cli, eventually):
    create_tables(db, "t")
    db.sync()
    lose_metadata(db)
    db.sql("UPDATE t SET v = 5; FLUSH BINARY LOGS")
    latest = db.sql("SHOW BINARY LOGS").splitlines()[-1].split()[0]
    eventually(lambda: db.sql(f"PURGE BINARY LOGS TO '{latest}'; SHOW BINARY LOGS").startswith(latest))
    cli.run("recover")
    assert "EXPIRED" in db.sync(code=1)
