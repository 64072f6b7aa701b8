from datetime import date, datetime
from decimal import Decimal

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
