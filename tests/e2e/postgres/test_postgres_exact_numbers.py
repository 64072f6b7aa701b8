"""SQL over a `numeric` without a precision gives PostgreSQL's values, or fails and names the cast."""

import csv
import io
import random
from decimal import Decimal

import pytest
from support.sample_seed import SEED

FILLS = """CREATE TABLE t (id int PRIMARY KEY, a numeric, b numeric, c numeric, d numeric(10,2));
    INSERT INTO t VALUES (1, 0.00001234, 0.015, 1.08375, 1.25), (2, 19.99, 2.5, 1.08375, 2.5), (3, NULL, 1, 0, 0);"""


def numbers(text):
    cells = {"": None, "t": True, "true": True, "f": False, "false": False}
    rows = csv.reader(io.StringIO(text.replace("|", ",")))
    return [[cells[cell] if cell in cells else Decimal(cell) for cell in row] for row in rows]


def ours(db, query):
    """The rows, or the error."""
    done = db.cli.run("sql", query, "-o", "csv", code=None)
    return done.stderr if done.returncode else numbers(done.stdout.partition("\n")[2])


def theirs(db, query):
    return numbers(db.sql(query.replace("shop.", "")))


def term(draw, depth):
    if depth == 0:
        return draw.choice(["a", "b", "c", "a", "b", "c", "id", "0.125"])
    forms = ["({} + {})", "({} - {})", "({} * {})", "({} * {})", "coalesce({}, {})", "greatest({}, {})"]
    forms += ["CASE WHEN id % 2 = 0 THEN {} ELSE {} END", "abs({} - {})"]
    return draw.choice(forms).format(term(draw, depth - 1), term(draw, draw.randrange(depth)))


def query(draw):
    x, y = (term(draw, draw.randrange(3)) for _ in range(2))
    forms = [
        "SELECT id, {x} AS v FROM shop.t ORDER BY id",
        "SELECT id, {x} > {y} AS v, {x} = {y} AS w FROM shop.t ORDER BY id",
        "SELECT count(*) AS n, sum({x}) AS v, min({y}) AS w FROM shop.t",
        "SELECT id, x * y AS v FROM (SELECT id, {x} AS x, {y} AS y FROM shop.t) s ORDER BY id",
        "SELECT id, sum({x}) OVER (ORDER BY id) - {y} AS v FROM shop.t ORDER BY id",
        "SELECT id, x FROM (SELECT id, {x} AS x FROM shop.t UNION ALL SELECT -id, {y} FROM shop.t) s ORDER BY id",
        "SELECT count(*) AS n FROM shop.t WHERE {x} IN (SELECT {y} FROM shop.t)",
        "SELECT id, {x} * (SELECT max({y}) FROM shop.t) AS v FROM shop.t ORDER BY id",
    ]
    return draw.choice(forms).format(x=x, y=y)


@pytest.mark.parametrize("count", [pytest.param(8, marks=pytest.mark.core), 60])
def test_random_queries_equal_postgres_also_after_a_column_has_widened(db, count):
    draw, answered = random.Random(SEED), 0
    db.sql(FILLS)
    for values in None, "0.00000000001, 3.0000001, 0.00000000001", "7, 12345678901234567890, 0.5":
        if values:
            db.sql(f"INSERT INTO t SELECT max(id) + 1, {values} FROM t")
        db.sync()
        for text in (query(draw) for _ in range(count)):
            found = ours(db, text)
            answered += isinstance(found, list)
            assert found == theirs(db, text) or "CAST(value AS DECIMAL" in found, text
    assert answered > count


@pytest.mark.core
def test_a_cast_or_a_quotient_rounds_as_in_spark(db):
    db.sql(FILLS)
    db.sync()
    wide = "CAST(a AS DECIMAL(38,18)) * CAST(b AS DECIMAL(38,18))"
    found = ours(db, f"SELECT a * b AS exact, x * 1 AS cast FROM (SELECT *, {wide} AS x FROM shop.t) WHERE id = 1")
    assert found == [[Decimal("0.0000001851"), 0]]
    [[share, mean]] = ours(db, "SELECT sum(a / (b * c * c) * c) AS share, avg(a * b) AS mean FROM shop.t WHERE id = 2")
    assert (round(share, 6), mean) == (Decimal("7.378085"), Decimal("49.975"))


def test_views_copies_and_flows_keep_every_digit(db, cli):
    definitions = """CREATE OR REFRESH STREAMING TABLE streamed AS SELECT id, b, b * c AS v FROM STREAM shop.t;
        CREATE OR REFRESH MATERIALIZED VIEW products AS SELECT id, a * b * c AS v FROM shop.t;
        CREATE OR REFRESH MATERIALIZED VIEW pairs AS SELECT s.id, o.id AS other
        FROM shop.t s JOIN shop.t o ON s.a = o.b"""
    merge = (
        "MERGE INTO copy t USING shop.t s ON t.id = s.id WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
    )
    db.sql(FILLS)
    db.sync()
    cli.run("sql", f"{definitions}; CREATE TABLE copy AS SELECT * FROM shop.t")
    for values in "4, 0.00000000001, 0.00000012, 1", "5, 0, 123456789012345678.5, 0":
        db.sql(f"INSERT INTO t VALUES ({values})")
        db.sync()
        cli.run("sql", definitions)
        for stored, source in {
            "id, b, v FROM streamed": "id, b, b * c FROM t",
            "id, v * 0.001 AS v FROM products": "id, a * b * c * 0.001 FROM t",
            "id, other FROM pairs": "s.id, o.id FROM t s JOIN t o ON s.a = o.b",
        }.items():
            assert ours(db, f"SELECT {stored} ORDER BY 1, 2") == theirs(db, f"SELECT {source} ORDER BY 1, 2")

    for statement in (
        merge,
        "INSERT INTO copy SELECT * FROM shop.t",
        "UPDATE copy SET d = b * c",
        "UPDATE copy SET c = 0.000000001",
    ):
        assert "CAST(value AS decimal" in cli.fails("sql", statement, code=None)
    cli.run("sql", f"ALTER TABLE copy ALTER COLUMN a TYPE DECIMAL(38,20), b TYPE DECIMAL(38,15); {merge}")
    text = "SELECT id, a, b, a * c * c AS v FROM {} ORDER BY id"
    assert ours(db, text.format("copy")) == theirs(db, text.format("t"))


def test_a_transform_multiplies_exactly(db):
    db.sql(f"{FILLS} ALTER TABLE t REPLICA IDENTITY FULL")
    db.pipeline("[{match: public.t, name: worth, transform: 'SELECT id, a * b * c AS v FROM source'}]")
    db.sync()
    assert ours(db, "SELECT id, v FROM worth ORDER BY id") == theirs(db, "SELECT id, a * b * c FROM t ORDER BY id")


def test_arrays_lambdas_and_branches_with_a_quotient_stay_exact(db, cli):
    streamed = "CREATE OR REFRESH STREAMING TABLE streamed AS SELECT * FROM STREAM shop.t"
    db.sql("CREATE TABLE t (id int PRIMARY KEY, x numeric, y numeric, list numeric[])")
    for row in "1, 1, 1, '{1.5}'", "2, 0.00000000001, 19.99, '{0.00000000001}'":
        db.sql(f"INSERT INTO t VALUES ({row})")
        db.sync()
        cli.run("sql", streamed)
    items = "transform(list, e -> e * e)[0] AS a, coalesce(x, y / 3) * y AS b, "
    items += "lag(y, 1, 0.00000001) OVER (ORDER BY id) AS c"
    found = ours(db, f"SELECT {items} FROM streamed WHERE id = 2")
    assert found == [[Decimal("1e-22"), Decimal("0.0000000001999"), Decimal("1e-8")]]
