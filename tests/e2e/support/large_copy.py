"""A copy of several large chunks, from either database. The table `t` has the integer columns `id` and `v`."""

import random
import re
from collections.abc import Callable

from support.mirror import Mirror, writers

TOTALS = "SELECT count(*), count(DISTINCT id), sum(v), sum((id % 997) * (v % 991)) FROM {}"


def assert_equal_totals(db: Mirror) -> None:
    found = db.cli.run("sql", TOTALS.format("shop.t"), "-o", "csv").stdout.split()[-1]
    assert found.split(",") == re.findall(r"-?\d+", db.sql(TOTALS.format("t")))


def assert_exact_under_writes_and_kills(
    db: Mirror, eventually: Callable, rows: int, run_script: Callable[[str], object], pause: str
) -> None:
    """Rows change, move and disappear on both sides of the cursor. The keys of `t` are the even numbers."""

    def change(rng: random.Random) -> str:
        key = 2 * rng.randrange(rows)
        unused = 2 * rng.randrange(rows) + 1
        return rng.choice(
            [
                f"UPDATE t SET v = v + 1 WHERE id BETWEEN {key} AND {key + 20}",
                f"DELETE FROM t WHERE id BETWEEN {key} AND {key + 20}",
                f"UPDATE t SET id = {unused} WHERE id = {key}",
                f"INSERT INTO t (id, v) VALUES ({unused}, 7)",
            ]
        )

    db.pipeline(trigger=f"{{interval: 100ms, max_events: {rows // 12}}}")
    with writers(run_script, change, pause, None):
        for _ in range(2):
            with db.running() as diagnostics:
                eventually(lambda: diagnostics().count(" copied ") >= 2)
        assert "resuming the copy" in db.sync()
    db.sync()
    assert_equal_totals(db)
