"""What a paced mirror does during a long wait, for both databases."""

import json
from collections.abc import Callable

from mirror import Mirror
from mirror_erasures import emails, target

# Each written file adds a quarter of a second to the wait.
PARTITIONS = 500


def assert_only_need_ends_the_wait(db: Mirror, eventually: Callable) -> None:
    """The database has the empty table `visits`, without a key."""

    def status() -> dict:
        return json.loads(db.cli.run("pipeline", "status", "shop", "-o", "json", code=None).stdout or "{}")

    def lagging() -> list[str]:
        return [table["table"] for table in status()["tables"] if table["lag_seconds"]]

    db.sql("CREATE TABLE costly (id int PRIMARY KEY, n int); CREATE TABLE people (id int PRIMARY KEY, email text)")
    db.sql("INSERT INTO people VALUES (1, 'ann'), (3, 'eve')")
    tables = [
        target(db, "costly", "costly", partition_by=["n"]),
        target(db, "people", "people"),
        target(db, "visits", "visits"),
    ]
    db.pipeline(json.dumps(tables), trigger="{interval: 100ms, max_interval: 1h}")
    db.sync()
    db.sql("INSERT INTO costly VALUES " + ", ".join(f"({n}, {n})" for n in range(PARTITIONS)))
    with db.running():
        eventually(lambda: len(db.read("costly")) == PARTITIONS)
        db.sql("INSERT INTO people VALUES (2, 'bob'); DELETE FROM people WHERE id = 3")
        eventually(lambda: lagging() == ["shop.people"])

        # Without the spooled delete, it would warn that the source still has the row.
        receipt = db.cli.json("erase", "shop.people", "--where", "email = 'eve'")
        assert (receipt["matched"], receipt["warnings"]) == (True, []), receipt
        assert (emails(db, "people"), lagging()) == (["ann", "bob"], [])

        db.sql("UPDATE people SET email = 'anne' WHERE id = 1")
        db.cli.run("pipeline", "verify", "shop", "--table", "shop.people")
        assert emails(db, "people") == ["anne", "bob"]

        db.sql("INSERT INTO visits SELECT a.id FROM costly a, costly b WHERE b.id < 100")
        eventually(lambda: db.cli.json("sql", "SELECT count(*) AS n FROM shop.visits") == [{"n": 100 * PARTITIONS}])
