"""A copy decodes whole columns, and writes each row once."""

import itertools
import random
from decimal import Decimal

import deltalake
import pyarrow
import pytest
from postgres_server import Database
from support.large_copy import assert_equal_totals
from support.sample_seed import SEED


@pytest.mark.core
def test_decimals_of_every_scale_equal_the_database(db: Database) -> None:
    rng = random.Random(SEED)
    types = [(1, 0), (4, 4), (9, 1), (15, 2), (18, 3), (20, 5), (38, 0), (38, 18), (38, 38)]

    def number(precision: int, scale: int) -> str:
        digits = "".join(rng.choices(rng.choice(["0123456789", "00000001", "9"]), k=rng.randint(1, precision)))
        return rng.choice(["NULL", f"{digits}e-{scale}", f"-{digits}e-{scale}"])

    columns = ", ".join(f"d{precision}_{scale} numeric({precision}, {scale})" for precision, scale in types)
    rows = ", ".join(f"({key}, {', '.join(itertools.starmap(number, types))})" for key in range(700))
    db.sql(f"CREATE TABLE t (id int PRIMARY KEY, {columns}); INSERT INTO t VALUES {rows}")
    db.sync()
    db.assert_mirrored("t")


def test_special_values_among_ordinary_ones_stay_in_their_rows(db: Database) -> None:
    db.source = "{postgres: {url: 'env:PG_URL', numeric: {'*': 'decimal(6,2)'}}}"
    db.sql("""
        CREATE TABLE t (id int PRIMARY KEY, amount numeric, day date);
        INSERT INTO t SELECT n, n / 8.0, date '2020-01-01' + n FROM generate_series(1, 700) n;
        UPDATE t SET amount = 'NaN' WHERE id % 64 = 0;
        UPDATE t SET amount = 10000 WHERE id % 64 = 1;
        UPDATE t SET day = '10000-01-01' WHERE id % 32 = 0""")
    db.pipeline("[{match: t, name: shop.t, on_unrepresentable: null}]")
    db.sync()
    rows = db.read("t").sort_by("id").to_pylist()
    amounts = db.sql("SELECT id, round(amount, 2) FROM t WHERE amount < 10000").split()
    expected = {int(key): Decimal(amount) for key, amount in (line.split("|") for line in amounts)}
    assert {row["id"]: row["amount"] for row in rows if row["amount"] is not None} == expected
    assert [row["id"] for row in rows if row["day"] is None] == list(range(32, 700, 32))
    assert "VALUE_ROUNDED" in db.warnings("shop.t")


def test_chunks_that_exceed_their_memory_become_disjoint_files(db: Database) -> None:
    db.sql("""
        CREATE TABLE t (id int PRIMARY KEY, v int, body text);
        INSERT INTO t SELECT n, n % 1000, repeat(md5(n::text), 4) FROM generate_series(1, 130000) n""")
    db.pipeline(trigger="{max_events: 110000}")
    db.sync(env={"TIDEGATE_MEMORY": "64MiB"})
    assert_equal_totals(db)
    table = deltalake.DeltaTable(db.cli.location("shop.t"))
    files = pyarrow.table(table.get_add_actions(flatten=True)).sort_by("min.id").to_pylist()
    assert all(earlier["max.id"] < later["min.id"] for earlier, later in itertools.pairwise(files))
    assert [commit["operation"] for commit in table.history()].count("MERGE") == 2
