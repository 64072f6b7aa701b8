"""Views over the mirror of the production workload: two whose total must never change, and two that break."""

import json
import random
import time
from collections.abc import Callable
from typing import Any

from harness.cluster.nodes import CommandFailed

ACCOUNTS = 1_000
BALANCE = 100
SILVER = "silver.accounts"
GOLD = "gold.total"
SUMS = "SELECT sum(c.balance + s.balance), sum(s.balance * id) FROM checking c JOIN savings s USING (id)"


class AccountViews:
    """`source` runs SQL in the mirrored database, and `call` runs a Tidegate command and returns its JSON."""

    def __init__(self, source: Callable[[str], str], call: Callable[..., Any]) -> None:
        self.source = source
        self.call = call
        for table in ("checking", "savings"):
            source(f"""
                CREATE TABLE {table} (id int PRIMARY KEY, balance int);
                INSERT INTO {table} SELECT n, {BALANCE} FROM generate_series(1, {ACCOUNTS}) n;
            """)

    def section(self) -> dict[str, object]:
        """The `views` of the pipeline file."""
        silver = """SELECT id, c.balance AS checking, s.balance AS savings
            FROM shop.checking c JOIN shop.savings s USING (id)"""
        gold = f"SELECT sum(checking + savings) AS total, sum(savings * id) AS checksum FROM {SILVER}"
        return {"views": [{"name": SILVER, "query": silver}, {"name": GOLD, "query": gold}]}

    def transfer(self, dice: random.Random) -> None:
        amount = dice.randint(-50, 50)
        self.source(f"""
            BEGIN;
            UPDATE checking SET balance = balance - ({amount}) WHERE id = {dice.randint(1, ACCOUNTS)};
            UPDATE savings SET balance = balance + ({amount}) WHERE id = {dice.randint(1, ACCOUNTS)};
            COMMIT;
        """)

    def problems(self, timeout: float) -> list[str]:
        """Waits until the gold view equals the source, and then checks every row that it has ever had."""
        total, checksum = map(int, self.source(SUMS).split("|"))
        deadline = time.monotonic() + timeout
        while self.call("read", GOLD) != [{"total": total, "checksum": checksum}]:
            if time.monotonic() > deadline:
                return [f"view {GOLD} did not catch up: {json.dumps(self.call('table', 'describe', GOLD))}"]
            time.sleep(1)
        changes = self.call("sql", f"SELECT total, _commit_version AS version FROM table_changes('{GOLD}', 0)")
        problems = [f"view {GOLD} has another total than {total}: {row}" for row in changes if row["total"] != total]
        for view in (SILVER, GOLD):
            [compared] = self.call("sql", f"SELECT * FROM verify_view('{view}')")
            if compared["missing"] or compared["unexpected"]:
                problems.append(f"view {view} differs from its query: {compared}")
        return problems


class BrokenViews:
    """A migration renames a column that a view reads. `hook` records the notifications of the pipeline."""

    names = ("silver.prices", "gold.prices")

    def __init__(self, source: Callable[[str], str], call: Callable[..., Any], hook: Any) -> None:
        self.source = source
        self.call = call
        self.hook = hook
        self.column = "price"
        self.is_migrated = False
        source("CREATE TABLE prices (id int PRIMARY KEY, price int); INSERT INTO prices VALUES (1, 10), (2, 20)")

    def add_to(self, pipeline: dict[str, Any]) -> dict[str, Any]:
        silver, gold = self.names
        views = [
            {"name": silver, "query": f"SELECT id, {self.column} AS amount FROM shop.prices"},
            {"name": gold, "query": f"SELECT sum(amount) AS total FROM {silver}"},
        ]
        return pipeline | {"views": pipeline["views"] + views, "notify": {"url": "env:HOOK", "interval": "1s"}}

    def migrate(self) -> None:
        """Only the first call changes anything."""
        if not self.is_migrated:
            self.is_migrated = True
            self.source("ALTER TABLE prices RENAME price TO net_price; UPDATE prices SET net_price = net_price + 1")

    def observe(self) -> list[tuple[str | None, bool]]:
        """The state of each view, and whether the webhook has an open alert about it."""
        is_open = {
            alert["table"]: section == "raised"
            for message in self.hook.messages
            for section in ("raised", "resolved")
            for alert in message[section]
            if alert["kind"] == "view_failed"
        }
        try:
            views = self.call("pipeline", "status", "shop").get("views", [])
        except CommandFailed:
            views = []
        states = {view["name"]: view["state"] for view in views}
        return [(states.get(name), is_open.get(name, False)) for name in self.names]

    def expect(self, states: list[str], timeout: float) -> list[str]:
        """Waits for these states and their alerts, and returns a problem if they do not come."""
        expected = [(state, state != "current") for state in states]
        deadline = time.monotonic() + timeout
        while (found := self.observe()) != expected:
            if time.monotonic() > deadline:
                return [f"the states and alerts of {self.names} are {found}, not {expected}"]
            time.sleep(1)
        return []

    def problems(self, replace_pipeline: Callable[[], None], timeout: float) -> list[str]:
        """The alerts must have outlasted all faults, and must end once the query is corrected."""
        self.migrate()
        silver, gold = self.names
        problems = self.expect(["failed", "blocked"], timeout)
        if ("view_failed", silver) in self.hook.alerts("resolved"):
            problems.append(f"the alert about {silver} was resolved before its correction")
        self.column = "net_price"
        replace_pipeline()
        problems += self.expect(["current", "current"], timeout)
        if self.call("read", gold) != [{"total": int(self.source("SELECT sum(net_price) FROM prices"))}]:
            problems.append(f"view {gold} differs from the database after its correction")
        return problems
