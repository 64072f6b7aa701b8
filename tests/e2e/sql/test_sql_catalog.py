"""`information_schema`, the catalog statements and Flight SQL's metadata. Names and layouts are those of Databricks."""

import json
import shutil

import pytest
from adbc_driver_flightsql import dbapi

SHOP = """
CREATE TABLE shop.orders (id INT PRIMARY KEY, total DECIMAL(8, 2) NOT NULL COMMENT 'net') COMMENT 'all orders';
INSERT INTO shop.orders VALUES (1, 2), (2, 9);
CREATE VIEW shop.large (Number COMMENT 'the id') AS SELECT id FROM shop.orders WHERE total > 5;
CREATE MATERIALIZED VIEW shop.copy AS SELECT id FROM shop.orders;
CREATE TABLE main.hr.pay (n INT)"""
TYPES = "SELECT table_name, table_type FROM information_schema.tables ORDER BY 1"
QUOTES = "SET spark.sql.ansi.doubleQuotedIdentifiers"


def rows(cli, statement, **options):
    return [tuple(row.values()) for row in cli.json("sql", statement, **options)]


def flight_tables(node, **options):
    with dbapi.connect(f"grpc://127.0.0.1:{node.port}", autocommit=True, db_kwargs=options) as connection:
        catalogs = connection.adbc_get_objects().read_all().to_pylist()
    return {
        f"{catalog['catalog_name']}.{schema['db_schema_name']}.{table['table_name']}": (
            table["table_type"],
            [column["column_name"] for column in table["table_columns"]],
        )
        for catalog in catalogs
        for schema in catalog["catalog_db_schemas"]
        for table in schema["db_schema_tables"]
    }


@pytest.mark.core
def test_every_interface_lists_tables_and_views(serve):
    node = serve()
    node.run("sql", SHOP)
    assert flight_tables(node) == {
        "tidegate.shop.orders": ("TABLE", ["id", "total"]),
        "tidegate.shop.large": ("VIEW", ["Number"]),
        "tidegate.shop.copy": ("TABLE", ["id"]),
        "main.hr.pay": ("TABLE", ["n"]),
    }
    assert rows(node, TYPES) == [("copy", "MATERIALIZED_VIEW"), ("large", "VIEW"), ("orders", "MANAGED")]
    assert node.json("sql", "SHOW DATABASES") == [{"databaseName": "default"}, {"databaseName": "shop"}]
    assert node.json("sql", "SHOW VIEWS IN shop LIKE 'c*|o*'") == [
        {"namespace": "shop", "viewName": "copy", "isTemporary": False, "isMaterialized": True}
    ]
    columns = "ordinal_position, is_nullable, full_data_type, data_type, numeric_scale, comment"
    for statement, expected in {
        "SHOW CATALOGS": [("main",), ("tidegate",)],
        "SHOW SCHEMAS IN main": [("hr",)],
        "SHOW COLUMNS IN orders IN shop": [("id",), ("total",)],
        "DESCRIBE shop.large": [("Number", "int", "the id")],
        "DESCRIBE SCHEMA shop": [("Catalog Name", "tidegate"), ("Namespace Name", "shop")],
        "SELECT schema_name FROM main.information_schema.schemata": [("hr",)],
        "SELECT count(*) FROM system.INFORMATION_SCHEMA.TABLES": [(4,)],
        "SELECT count(*) FROM absent.information_schema.columns WHERE lower(table_name) = 'x'": [(0,)],
        "SELECT comment FROM information_schema.tables t WHERE t.table_name ILIKE 'ORD%'": [("all orders",)],
        "SELECT view_definition FROM information_schema.views WHERE is_materialized = 'YES'": [
            ("SELECT id FROM shop.orders",)
        ],
        f"SELECT {columns} FROM information_schema.columns WHERE column_name = 'total'": [
            (2, "NO", "decimal(8,2)", "DECIMAL", 2, "net")
        ],
        "USE information_schema; SELECT constraint_type, column_name FROM table_constraints"
        " JOIN key_column_usage USING (constraint_name)": [("PRIMARY KEY", "id")],
    }.items():
        assert rows(node, statement) == expected, statement
    extended = rows(node, "DESCRIBE TABLE EXTENDED shop.large")
    assert (
        extended[1:3] == [("", "", ""), ("# Detailed Table Information", "", "")] and ("Type", "VIEW", "") in extended
    )
    ((*_, information),) = rows(node, "SHOW TABLE EXTENDED IN shop LIKE 'orders'")
    assert {"Provider: delta", " |-- total: decimal(8,2) (nullable = false)"} <= set(information.splitlines())


@pytest.mark.core
def test_lists_open_no_table(cli):
    cli.run("sql", f"{SHOP}; CREATE PRIVATE MATERIALIZED VIEW shop.hidden AS SELECT 1 AS n")
    for table in ["shop.copy", "shop.hidden"]:
        shutil.rmtree(cli.location(table))
    assert [row[1] for row in rows(cli, "SHOW TABLES IN shop")] == ["large", "copy", "orders"]
    assert cli.json("sql", "SELECT * FROM information_schema.tables")[1]["table_type"] == "MATERIALIZED_VIEW"
    columns = "SELECT count(*) FROM information_schema.columns"
    assert rows(cli, f"{columns} WHERE lower(table_name) IN ('orders', 'large')") == [(3,)]
    assert "shop.copy" in cli.fails("sql", columns, code=None)


def test_lists_follow_restores_replacements_and_adoption(cli):
    cli.run("sql", "CREATE MATERIALIZED VIEW v AS SELECT 1 AS n; CREATE TABLE t (n INT)")
    assert rows(cli, f"ALTER TABLE t SET TBLPROPERTIES (table.private = true); {TYPES}") == [("v", "MATERIALIZED_VIEW")]
    shutil.copytree(cli.location("v"), cli.cwd / "other/lake/v")
    cli.run("sql", "CREATE OR REPLACE TABLE v AS SELECT 2 AS n; CREATE OR REPLACE TABLE t (n INT)")
    assert rows(cli, TYPES) == [("t", "MANAGED"), ("v", "MANAGED")]
    cli.run("sql", "COMMENT ON TABLE t IS 'a'")
    version = cli.json("table", "describe", "t")["version"]
    cli.run("sql", f"COMMENT ON TABLE t IS NULL; RESTORE t VERSION AS OF {version}")
    stored = dict(rows(cli, "SHOW TBLPROPERTIES t")).get("comment")
    assert rows(cli, "SELECT max(comment) FROM information_schema.tables") == [(stored,)]
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / "other")
    cli.run("table", "adopt", cli.cwd / "other/lake/v")
    assert rows(cli, TYPES) == [("v", "MATERIALIZED_VIEW")]


def test_roles_limit_the_catalog(cli, serve):
    def token(role):
        return cli.run("token", "create", "--file", "tokens", "--role", role, role.split(":")[0]).stdout.strip()

    admin, writer = ({"TIDEGATE_TOKEN": token(role)} for role in ["admin", "writer:shop.*"])
    node = serve("--config", cli.write("node.json", json.dumps({"auth": {"tokens_file": "tokens"}})))
    views = "CREATE VIEW shop.paid AS SELECT * FROM main.hr.pay; CREATE VIEW secret.v AS SELECT 1 AS n"
    node.run("sql", f"{SHOP}; {views}", env=admin)
    listed = flight_tables(node, **{"adbc.flight.sql.authorization_header": f"Bearer {writer['TIDEGATE_TOKEN']}"})
    assert len(listed) == 4 and listed["tidegate.shop.paid"] == ("VIEW", [])
    names = "SELECT DISTINCT table_name FROM system.information_schema.columns ORDER BY 1"
    assert rows(node, names, env=writer) == [("copy",), ("large",), ("orders",)]
    assert rows(node, "SHOW CATALOGS", env=writer) == [("tidegate",)]
    assert rows(node, "SHOW SCHEMAS", env=writer) == [("default",), ("shop",)]
    for statement in [
        "SHOW CREATE TABLE secret.v",
        "SHOW COLUMNS IN main.hr.pay",
        "DESCRIBE EXTENDED shop.paid",
        "COMMENT ON TABLE main.hr.pay IS 'x'",
        "COMMENT ON TABLE shop.large IS 'x'",
        "DROP SCHEMA shop CASCADE",
    ]:
        assert "does not have the role" in node.fails("sql", statement, env=writer), statement


def test_views_of_the_catalog_and_tables_with_its_names(cli):
    cli.run("sql", "CREATE VIEW v AS SELECT column_name FROM information_schema.columns")
    assert rows(cli, "SELECT * FROM v") == [("column_name",)]
    for source in ["information_schema.tables", "v"]:
        error = cli.fails("sql", f"CREATE MATERIALIZED VIEW m AS SELECT * FROM {source}", code=None)
        assert "a materialized view of information_schema is not supported" in error
    cli.run("sql", "CREATE TABLE information_schema.tables AS SELECT 7 AS n")
    assert rows(cli, "SELECT * FROM information_schema.TABLES") == [(7,)]


def test_a_broken_view_is_listed_without_columns(serve):
    node = serve()
    node.run("sql", "CREATE TABLE t (s STRUCT<a: INT>); CREATE VIEW v AS SELECT s.a FROM t")
    node.run("sql", "CREATE OR REPLACE TABLE t (s INT)")
    assert flight_tables(node) == {"tidegate.default.t": ("TABLE", ["s"]), "tidegate.default.v": ("VIEW", [])}


def test_comments_and_types_change(cli):
    cli.run("sql", SHOP)
    edits = r"""USE shop; COMMENT ON COLUMN large.number IS 'it\'s'; COMMENT ON TABLE orders IS NULL;
        COMMENT ON TABLE copy IS 'kept'; ALTER TABLE orders ALTER COLUMN id TYPE BIGINT, TOTAL COMMENT 'gross'"""
    assert cli.run("sql", edits).stderr.splitlines()[-1] == cli.run("sql", edits).stderr.splitlines()[-1]
    assert rows(cli, "DESCRIBE shop.orders") == [("id", "bigint", None), ("total", "decimal(8,2)", "gross")]
    assert rows(cli, "DESCRIBE shop.large") == [("Number", "bigint", "it's")]
    assert "keeps its comments" in cli.run("sql", SHOP.split(";")[2]).stderr
    comments = "SELECT comment FROM information_schema.tables WHERE comment IS NOT NULL"
    assert rows(cli, f"REFRESH MATERIALIZED VIEW shop.copy; {comments}") == [("kept",)]
    assert rows(cli, "SELECT * FROM shop.large") == [(2,)]
    for statement, message in {
        "ALTER TABLE shop.orders CHANGE total TYPE INT": "not a widening",
        "ALTER TABLE shop.copy ALTER COLUMN id TYPE DOUBLE": "view's query",
        "ALTER TABLE shop.orders RENAME TO other": "CREATE TABLE new",
        "COMMENT ON COLUMN shop.large.unused IS 'x'": "UNKNOWN_COLUMN",
        "COMMENT ON TABLE absent IS 'x'": "TABLE_NOT_FOUND",
    }.items():
        assert message in cli.fails("sql", statement, code=None), statement


def test_drop_schema(cli):
    cli.run("sql", f"{SHOP}; CREATE VIEW shops.v AS SELECT * FROM shop.copy; CREATE SCHEMA empty; DROP SCHEMA empty")
    assert "CASCADE" in cli.fails("sql", "DROP SCHEMA shop", code=None)
    assert "cannot be dropped" in cli.fails("sql", "DROP SCHEMA default CASCADE", code=None)
    assert "shops.v" in cli.run("sql", "DROP SCHEMA IF EXISTS tidegate.SHOP CASCADE").stderr
    assert rows(cli, "SHOW TABLES") == [("shops", "v", False), ("main.hr", "pay", False)]
    assert rows(cli, "SELECT column_name FROM system.information_schema.columns") == [("n",)]


def test_show_create_table_recreates_the_definition(cli):
    columns = [{"name": name, "type": kind} for name, kind in dict(id="long", at="long", op="string").items()]
    options = {"stored_as_scd_type": 2, "apply_as_deletes": "op = 'd'", "except_column_list": ["op"]}
    cli.create({"name": "history", "keys": ["id"], "sequence_by": "at", "schema": columns} | options)
    script = r"""CREATE TABLE t (v VARIANT, s STRUCT<`a-b`: ARRAY<BIGINT>>, p DATE, CONSTRAINT c EXPECT (p IS NOT NULL))
        PARTITIONED BY (p) COMMENT 'a\\b\'c' TBLPROPERTIES (delta.enableChangeDataFeed = true, team = 'x');
        USE shop; SET spark.sql.ansi.enabled = false; CREATE TEMP VIEW zero AS SELECT id / 0 AS n FROM orders;
        CREATE MATERIALIZED VIEW m SCHEDULE EVERY 1 HOUR TRIGGER ON UPDATE AS SELECT count(n) AS c FROM zero"""
    cli.run("sql", f"{SHOP}; {script}")
    other = {"TIDEGATE_LOCAL": str(cli.cwd / "other")}
    for table in ["history", "t", "shop.orders", "shop.large", "shop.m"]:
        (created,) = cli.json("sql", f"SHOW CREATE TABLE {table}")
        cli.run("sql", created["createtab_stmt"], env=other)
        assert rows(cli, f"DESCRIBE {table}", env=other) == rows(cli, f"DESCRIBE {table}")
    assert "SCHEDULE EVERY 3600 SECONDS\nTRIGGER ON UPDATE" in created["createtab_stmt"]
    for table in ["history", "t", "shop.orders"]:
        assert cli.json("table", "describe", table, env=other)["spec"] == cli.json("table", "describe", table)["spec"]
    refresh = "INSERT INTO shop.orders VALUES (1, 1); REFRESH MATERIALIZED VIEW shop.m; SELECT * FROM shop.m"
    assert rows(cli, refresh, env=other) == [(0,)]


@pytest.mark.core
def test_double_quotes_name_columns_only_with_the_setting(cli):
    # The first view reads the second, which therefore runs first.
    script = f"""CREATE TABLE s.t AS SELECT 1 AS v; {QUOTES} = true;
        CREATE VIEW named AS SELECT "v", "letter" AS "a""b", '"v"' AS c FROM "s"."t", lettered;
        {QUOTES} = false; CREATE VIEW lettered AS SELECT "v" AS letter FROM s.t"""
    cli.run("sql", script)
    for setting in ["true", "false"]:
        assert cli.json("sql", f"{QUOTES} = {setting}; SELECT * FROM named") == [{"v": 1, 'a"b': "v", "c": '"v"'}]
    assert rows(cli, f'{QUOTES} = true; SET spark.sql.ansi.enabled = false; SELECT "v" FROM s.t') == [("v",)]
    assert QUOTES in cli.fails("sql", 'SELECT * FROM "s"."t"', code=2)
