"""What a paced mirror does during a long wait, for both databases."""

from collections.abc import Callable

from support.mirror import Mirror
from support.mirror_erasures import emails


def assert_only_need_ends_the_wait(db: Mirror, eventually: Callable) -> None:
    """The database has the empty table `visits`, without a key."""

    def lagging() -> list[str]:
        status = db.cli.json("pipeline", "status", "shop")
        return [table["table"] for table in status["tables"] if table["lag_seconds"]]

    def spools_a_change() -> bool:
        db.sql("INSERT INTO people VALUES (9, 'x'); DELETE FROM people WHERE id = 9")
        return lagging() == ["shop.people"]

    db.sql("CREATE TABLE people (id int PRIMARY KEY, email text)")
    db.sql("INSERT INTO people VALUES (1, 'ann'), (3, 'eve')")
    db.pipeline(trigger="{interval: 1h, max_interval: 2h}")
    db.sync()
    with db.running():
        eventually(spools_a_change)
        db.sql("INSERT INTO people VALUES (2, 'bob'); DELETE FROM people WHERE id = 3")

        # Without the spooled delete, it would warn that the source still has the row.
        receipt = db.cli.json("erase", "shop.people", "--where", "email = 'eve'")
        assert (receipt["matched"], receipt["warnings"]) == (True, []), receipt
        assert (emails(db, "people"), lagging()) == (["ann", "bob"], [])

        db.sql("UPDATE people SET email = 'anne' WHERE id = 1")
        db.cli.run("pipeline", "verify", "shop", "--table", "shop.people")
        assert emails(db, "people") == ["anne", "bob"]

        numbers = " UNION ".join(f"SELECT {n} AS n" for n in range(37))
        db.sql(f"INSERT INTO visits SELECT a.n FROM ({numbers}) a, ({numbers}) b, ({numbers}) c")
        eventually(lambda: db.cli.json("sql", "SELECT count(*) AS n FROM shop.visits") == [{"n": 37**3}])
