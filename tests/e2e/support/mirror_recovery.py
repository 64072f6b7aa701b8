"""The recovery runbook, for the tests of both databases."""

import shutil

from support.mirror import Mirror


def create_tables(db: Mirror, *names: str) -> None:
    for name in names:
        db.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, v int); INSERT INTO {name} VALUES (1, 1), (2, 2)")


def lose_metadata(db: Mirror) -> None:
    """Leaves only the lake in the data directory."""
    for path in (db.cli.cwd / "data").iterdir():
        if path.is_file():
            path.unlink()
        elif path.name != "lake":
            shutil.rmtree(path)


def assert_recovery_needs_no_copy(db: Mirror, has_backup: bool) -> None:
    """After the backup, one table changes its columns, one is created, and one stays idle."""
    raft = db.cli.cwd / "data/raft"
    backup = db.cli.cwd / "backup"
    create_tables(db, "busy", "idle")
    history = f"{{match: {db.pattern.replace('*', 'busy')}, name: history, stored_as_scd_type: 2}}"
    db.pipeline(f"[{{match: {db.pattern}, name: 'shop.{{table}}'}}, {history}]")
    assert "copying" in db.sync()
    shutil.copytree(raft, backup)
    db.sql("UPDATE busy SET v = 10 WHERE id = 1; ALTER TABLE busy ADD note text")
    create_tables(db, "later")
    db.sync()

    lose_metadata(db)
    if has_backup:
        shutil.copytree(backup, raft)
    db.sql("UPDATE busy SET v = 11 WHERE id = 1; UPDATE busy SET v = 12 WHERE id = 1; DELETE FROM later WHERE id = 2")
    for _ in range(2):
        assert "tidegate recover" in db.sync(code=1)
    db.cli.run("recover")
    diagnostics = db.sync()
    assert "resumed from the checkpoint in the lake" in diagnostics
    assert "copying" not in diagnostics
    db.assert_mirrored("busy", "idle", "later")
    assert [row["v"] for row in db.cli.json("sql", "SELECT v FROM history WHERE id = 1 ORDER BY v")] == [1, 10, 11, 12]
    assert "resumed" not in db.sync()
