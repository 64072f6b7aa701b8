from datetime import date, datetime
from decimal import Decimal

import pandas
import pytest
import sqlalchemy as sa

AWKWARD = 'it\'s \\ "100%" ${x} ? :y\n-- COMMAND ----------'


def test_reflection_and_queries(cli, serve):
    token = cli.run("token", "create", "--file", "tokens", "--role", "admin", "admin").stdout.strip()
    node = serve("--config", cli.write("node.yaml", "auth: {tokens_file: tokens}"))
    script = """
        CREATE TABLE shop.orders
            (id BIGINT PRIMARY KEY, `Full Name` STRING COMMENT 'who', total DECIMAL(8, 2), day DATE);
        CREATE VIEW shop.large COMMENT 'over 5' AS SELECT * FROM shop.orders WHERE total > 5;
        CREATE TABLE main.hr.pay (n INT)"""
    node.run("sql", script, env={"TIDEGATE_TOKEN": token})
    url = f"tidegate://:{token}@127.0.0.1:{node.port}"
    engine = sa.create_engine(url)
    catalog = sa.inspect(engine)
    assert catalog.get_schema_names() == ["default", "shop"]
    assert (catalog.get_table_names("shop"), catalog.get_view_names("shop")) == (["orders"], ["large"])
    assert catalog.get_view_definition("large", "shop") == "SELECT * FROM shop.orders WHERE total > 5"
    assert sa.inspect(sa.create_engine(f"{url}/main")).get_table_names("hr") == ["pay"]
    assert not catalog.has_table("orders")
    with pytest.raises(sa.exc.NoSuchTableError):
        catalog.get_columns("absent")

    metadata = sa.MetaData()
    metadata.reflect(engine, schema="shop", views=True)
    orders, large = metadata.tables["shop.orders"], metadata.tables["shop.large"]
    assert [str(column.type) for column in large.c] == ["BIGINT", "VARCHAR", "DECIMAL(8, 2)", "DATE"]
    assert (orders.primary_key.columns.keys(), orders.c["Full Name"].comment, large.comment) == (
        ["id"],
        "who",
        "over 5",
    )
    rows = [(1, AWKWARD, Decimal("7.50"), date(2025, 1, 2)), (2, "b", Decimal("1.00"), None)]
    with engine.begin() as connection:
        connection.execute(orders.insert().values(rows))
        query = sa.select(large).where(large.c["Full Name"] == AWKWARD, large.c.day > date(2025, 1, 1)).limit(5)
        inlined = str(query.compile(engine, compile_kwargs={"literal_binds": True}))
        assert connection.execute(query).all() == connection.exec_driver_sql(inlined).all() == rows[:1]
        assert connection.execute(sa.select(orders).order_by(orders.c.id).offset(1)).all() == rows[1:]
        assert connection.execute(sa.select(orders).where(orders.c.id.in_([]))).all() == []
        assert connection.scalar(sa.select(sa.cast(large.c.id, sa.String))) == "1"
    with pytest.raises(sa.exc.DBAPIError, match="token"):
        sa.create_engine(f"tidegate://127.0.0.1:{node.port}").connect()
    with pytest.raises(sa.exc.ArgumentError):
        sa.create_engine(f"{url}?tsl=true")


def test_created_tables_and_escaped_patterns(serve):
    table = sa.Table("t", sa.MetaData(), sa.Column("name", sa.Text, index=True), sa.Column("at", sa.DateTime))
    rows = [(name, datetime(2025, 1, 2, 3)) for name in ["a_b", "a%b", "a/b", "a\\b", "axb"]]
    with sa.create_engine(f"tidegate://127.0.0.1:{serve().port}").begin() as connection:
        with pytest.warns(sa.exc.SAWarning, match="no secondary indexes"):
            table.create(connection)
        connection.execute(table.insert().values(rows))
        for row in rows:
            query = sa.select(table).where(table.c.name.contains(row[0][:2], autoescape=True))
            assert connection.execute(query).all() == [row]


def engine_of(node, **options):
    return sa.create_engine(f"tidegate://127.0.0.1:{node.port}", **options)


def stored(engine, query="SELECT * FROM t ORDER BY 1"):
    with engine.connect() as connection:
        return [tuple(row) for row in connection.exec_driver_sql(query)]


def inserts(node):
    """Version 0 creates the table."""
    return node.json("table", "describe", "t")["version"]


@pytest.mark.parametrize(
    ("count", "values", "statements"),
    [
        pytest.param(10_001, [7], 2, id="many rows"),
        pytest.param(81, list(range(499)), 3, id="wide rows"),
        pytest.param(20, ["," * (1 << 20)], 2, id="long strings"),
        # Each takes 12 bytes in the request.
        pytest.param(16, ["😀" * 100_000], 2, id="escaped strings"),
    ],
)
def test_to_sql_fills_each_statement(serve, count, values, statements):
    node, rows = serve(), [(n, *values) for n in range(count)]
    frame = pandas.DataFrame(rows).add_prefix("c")
    assert frame.to_sql("t", engine_of(node), index=False) == count
    assert inserts(node) == statements
    assert stored(engine_of(node)) == rows


def test_to_sql_keeps_nulls_and_mixed_types(serve):
    node, noon = serve(), datetime(2025, 1, 2, 12, 0, 0, 1)
    columns = {
        "id": [1, 2, 3],
        "big ?": pandas.array([None, 2**63 - 1, -(2**63)], "Int64"),
        "ratio": [float("nan"), 0.1, float("inf")],
        "flag": [True, None, False],
        "at": pandas.to_datetime([None, noon, noon]),
        "day": [noon.date(), None, None],
        "mixed": [2**62 + 1, 1.5, AWKWARD],
        "nothing": [None] * 3,
    }
    pandas.DataFrame(columns).to_sql("t", engine_of(node), index=False)
    assert inserts(node) == 1
    assert stored(engine_of(node)) == [
        (1, None, None, True, None, noon.date(), str(2**62 + 1), None),
        (2, 2**63 - 1, 0.1, None, noon, None, "1.5", None),
        (3, -(2**63), float("inf"), False, noon, None, AWKWARD, None),
    ]


def test_to_sql_follows_a_lower_limit_of_the_node(serve, cli):
    node = serve("--config", cli.write("node.yaml", "limits: {flight_message_bytes: 1MiB}"))
    engine, rows = engine_of(node), [(n, "x" * 100_000) for n in range(32)]
    assert pandas.DataFrame(rows, columns=["id", "text"]).to_sql("t", engine, index=False) == 32
    with pytest.raises(sa.exc.DBAPIError, match="too large"), engine.begin() as connection:
        table = sa.table("t", sa.column("text"))
        connection.execute(table.insert(), [{"text": "x" * (2 << 20)}] * 2)
    assert (inserts(node), stored(engine)) == (4, rows)


def test_array_elements_count_as_values(serve):
    node = serve()
    node.run("sql", "CREATE TABLE t (items ARRAY<INT>)")
    with engine_of(node).begin() as connection:
        connection.execute(sa.table("t", sa.column("items")).insert(), [{"items": [1] * 100}] * 201)
    assert (inserts(node), stored(engine_of(node))) == (2, [([1] * 100,)] * 201)


def test_only_plain_inserts_are_joined_and_a_failed_one_adds_nothing(serve):
    node, table = serve(), sa.table("t", sa.column("id"), sa.column("n"))
    node.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, n BIGINT)")
    with engine_of(node).begin() as connection:
        connection.exec_driver_sql("INSERT INTO t VALUES (?, ?)", [(1, 0), (2, 0)])
        connection.execute(table.insert().values(n=sa.func.abs(-2)), [{"id": 3}, {"id": 4}])
        with pytest.raises(sa.exc.IntegrityError):
            connection.execute(table.insert(), [{"id": 5}, {"id": 1}])
        with pytest.raises(sa.exc.ProgrammingError, match="type object"):
            connection.execute(table.insert(), [{"id": 5}, {"id": object()}])
    assert (inserts(node), stored(engine_of(node))) == (4, [(1, 0), (2, 0), (3, 2), (4, 2)])


def test_the_only_isolation_level_is_autocommit(serve):
    node = serve()
    for engine in [
        engine_of(node, isolation_level="AUTOCOMMIT"),
        engine_of(node).execution_options(isolation_level="AUTOCOMMIT"),
    ]:
        # The second connection comes from the pool, which has reset it.
        for _ in range(2):
            with engine.connect() as connection:
                assert (connection.get_isolation_level(), connection.scalar(sa.select(1))) == ("AUTOCOMMIT", 1)
    with pytest.raises(sa.exc.ArgumentError, match="AUTOCOMMIT"):
        engine_of(node, isolation_level="SERIALIZABLE")
    with engine_of(node).connect() as connection, pytest.raises(sa.exc.ArgumentError, match="AUTOCOMMIT"):
        connection.execution_options(isolation_level="SERIALIZABLE")
