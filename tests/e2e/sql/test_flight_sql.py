"""Flight SQL through ADBC, and what a node allows a statement to use."""

import datetime
import json
from decimal import Decimal

import pytest
from adbc_driver_flightsql import dbapi


def connect(node, **options):
    return dbapi.connect(f"grpc://127.0.0.1:{node.port}", autocommit=True, db_kwargs=options)


@pytest.mark.core
def test_adbc(serve):
    moment = datetime.datetime(2025, 1, 2, 3, 4, 5, 6, datetime.UTC)
    with connect(serve()) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, v STRING, price DECIMAL(6, 2), at TIMESTAMP)")
        rows = [(1, "it's ?", Decimal("1.50"), moment), (2, None, None, None)]
        cursor.executemany("INSERT INTO shop.t VALUES (?, ?, ?, ?)", rows)
        assert cursor.rowcount == 2
        for row in rows:
            assert cursor.execute("SELECT * FROM shop.t WHERE id = ?", row[:1]).fetchall() == [row]
        assert cursor.execute("UPDATE shop.t SET price = price + ?, v = ?", (1, None)).fetchall() == [(2, 2, 0, 0, 3)]
        cursor.executescript("DELETE FROM shop.t WHERE id = 2")
        assert cursor.execute("USE shop; SELECT price FROM t").fetchall() == [(Decimal("2.50"),)]
        assert cursor.execute("SELECT * FROM range(100000)").fetch_arrow_table().num_rows == 100000
        assert cursor.adbc_execute_schema("SELECT v FROM tidegate.shop.t").names == ["v"]
        for statement, message in [
            ("SELECT * FROM absent", "absent"),
            ("USE shop", "between"),
            ("SELECT ?", "no value"),
        ]:
            with pytest.raises(dbapi.Error, match=message):
                cursor.execute(statement)

        assert connection.adbc_get_info()["vendor_name"] == "Tidegate"
        assert connection.adbc_get_table_types() == ["TABLE", "VIEW"]
        assert connection.adbc_get_table_schema("t", db_schema_filter="shop").names == ["id", "v", "price", "at"]
        (catalog,) = connection.adbc_get_objects(db_schema_filter="shop").read_all().to_pylist()
        (table,) = catalog["catalog_db_schemas"][0]["db_schema_tables"]
        assert (catalog["catalog_name"], table["table_name"], len(table["table_columns"])) == ("tidegate", "t", 4)


def test_memory_and_files_are_limited(cli, serve):
    allowed, private = cli.write("allowed/a.csv", "n\n1\n"), cli.write("private/a.csv", "n\n2\n")
    allowed.with_name("link.csv").symlink_to(private)
    settings = {"limits": {"query_memory": "4MiB"}, "sources": {"directories": [str(allowed.parent)]}}
    node = serve("--config", cli.write("node.json", json.dumps(settings)))
    assert "RESOURCE_EXHAUSTED" in node.fails("sql", "SELECT size(collect_list(id)) FROM range(5000000)")
    assert node.json("sql", f"SELECT * FROM read_files('{allowed}')") == [{"n": 1}]
    for path in [private, f"file://{private}", allowed.parent / "../private", allowed.with_name("link.csv")]:
        assert "PERMISSION_DENIED" in node.fails("sql", f"SELECT * FROM read_files('{path}')")
    for relation in [f"'{private}'", f"csv.`{private}`"]:
        assert "TABLE_NOT_FOUND" in node.fails("sql", f"SELECT * FROM {relation}")
    assert "INVALID_LOCATION" in node.fails("sql", f"CREATE TABLE t (n INT) LOCATION '{private.parent}'")


def test_a_statement_ends_at_its_deadline(cli, serve):
    node = serve("--config", cli.write("node.json", json.dumps({"limits": {"query_timeout": "500ms"}})))
    node.create({"name": "t", "mode": "append", "schema": [{"name": "n", "type": "long"}]})
    endless = "SELECT max(id % 7) FROM range(1000000000000000)"
    for statement in [endless, f"INSERT INTO t {endless}"]:
        assert "error[TIMED_OUT]" in node.fails("sql", statement, code=3)
    assert node.apply("t", [{"n": 1}])["version"] == 1


def test_every_table_of_a_statement_is_authorized(cli, serve):
    def token(role):
        return cli.run("token", "create", "--file", "tokens", "--role", role, role.split(":")[0]).stdout.strip()

    admin, writer, reader = ({"TIDEGATE_TOKEN": token(role)} for role in ["admin", "writer:shop.*", "reader:shop.*"])
    node = serve("--config", cli.write("node.json", json.dumps({"auth": {"tokens_file": "tokens"}})))
    node.run("sql", "CREATE TABLE shop.t AS SELECT 1 n; CREATE TABLE hr.pay AS SELECT 2 n", env=admin)
    for statement in [
        "SELECT * FROM hr.absent",
        "USE hr; WITH pay AS (SELECT * FROM PAY) SELECT * FROM pay",
        "CREATE TEMP VIEW v AS SELECT * FROM hr.pay@v1",
        "SELECT * FROM table_changes('hr.pay', 0)",
        "SELECT * FROM range((SELECT n FROM hr.pay))",
        "SELECT * FROM read_files('/absent')",
        "SELECT * FROM (DESCRIBE HISTORY hr.pay)",
        "DESCRIBE HISTORY hr.pay",
        "UPDATE shop.t SET n = (SELECT max(n) FROM hr.pay)",
        "MERGE INTO shop.t USING hr.pay ON true WHEN MATCHED THEN DELETE",
        "CREATE TABLE shop.u AS SELECT * FROM hr.pay",
        "CREATE TABLE shop.u (n INT) LOCATION 'elsewhere'",
        "APPLY CHANGES INTO shop.u FROM shop.t KEYS (n) SEQUENCE BY n",
        "INSERT INTO hr.pay VALUES (3)",
        "OPTIMIZE hr.pay",
        "RESTORE shop.t VERSION AS OF 0",
        "DROP TABLE shop.t",
    ]:
        assert "does not have the role" in node.fails("sql", statement, env=writer), statement
    assert [row["tableName"] for row in node.json("sql", "UPDATE shop.t SET n = 5; SHOW TABLES", env=writer)] == ["t"]

    header = {"adbc.flight.sql.authorization_header": f"Bearer {reader['TIDEGATE_TOKEN']}"}
    with connect(node, **header) as connection, connection.cursor() as cursor:
        assert cursor.execute("SELECT n FROM shop.t").fetchall() == [(5,)]
        assert "pay" not in str(connection.adbc_get_objects().read_all().to_pylist())
        with pytest.raises(dbapi.Error, match="does not have the role"):
            cursor.executemany("INSERT INTO shop.t VALUES (?)", [(1,)])
