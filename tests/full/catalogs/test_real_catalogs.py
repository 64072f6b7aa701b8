"""A mirrored table is found by name after a schema change, a vacuum and an outage of its catalog."""

import contextlib
import os
import socket
import subprocess
from pathlib import Path

import polars
import pytest
from postgres_server import Database, Server
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import NoSuchTableError

UNITY_FILES = {
    "etc/conf/server.properties": "server.env=dev\nserver.authorization=disable\n",
    "etc/conf/hibernate.properties": "hibernate.connection.driver_class=org.h2.Driver\n"
    "hibernate.connection.url=jdbc:h2:file:./h2db;WRITE_DELAY=0\n",
}


def java(name):
    libs = f"{os.environ['TIDEGATE_TEST_TOOLS']}/catalog-{name}/*"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", libs]


@pytest.fixture
def db(tmp_path, cli):
    with contextlib.closing(Server(tmp_path)) as server:
        database = Database(server, "shop", cli)
        database.sql("CREATE TABLE orders (id int PRIMARY KEY, item text, total numeric(8, 2), tags text[])")
        database.sql("INSERT INTO orders SELECT n, 'item ' || n, n, '{a}' FROM generate_series(1, 2000) n")
        yield database


@pytest.fixture
def catalog(cli, free_port, eventually):
    """Runs a server until the end of a `with` block. Its port and its data stay the same."""
    port = free_port()

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    @contextlib.contextmanager
    def running(name):
        url = cli.env[f"TIDEGATE_CATALOGS_{name.upper()}_URL"] = f"http://127.0.0.1:{port}"
        source = Path(__file__).with_name(f"{name.capitalize()}.java")
        with subprocess.Popen([*java(name), source, str(port)], cwd=cli.cwd) as process:
            try:
                eventually(lambda: process.poll() is not None or listens(), 300)
                assert process.poll() is None
                yield url
            finally:
                process.terminate()

    return running


def follow(db, start, option, read):
    """`start()` runs the catalog, and `read(url)` returns the table's rows."""
    cli = db.cli

    def mirror():
        cli.run("mirror", "env:PG_URL", "--once", "--catalog", option)
        [entry] = cli.json("table", "describe", "shop.orders")["catalogs"]
        return entry

    def assert_current(url):
        entry, columns = mirror(), db.columns("orders")
        assert (entry["lag_versions"], entry["error"]) == (0, None)
        rows = read(url)
        assert list(rows[0]) == columns
        found = ["|".join(str(row[name]) for name in columns if name != "tags") for row in rows]
        listed = ", ".join(name for name in columns if name != "tags")
        assert sorted(found) == sorted(db.sql(f"SELECT {listed} FROM orders").splitlines())
        return rows

    def vacuum():
        cli.run("sql", "ALTER TABLE shop.orders SET TBLPROPERTIES ('tidegate.deleted_file_retention' = '0s')")
        cli.run("optimize", "shop.orders", "--full")
        cli.run("vacuum", "shop.orders")

    with start() as url:
        assert_current(url)
        db.sql("ALTER TABLE orders RENAME item TO product; ALTER TABLE orders ADD paid int DEFAULT 0")
        db.sql("DELETE FROM orders WHERE id % 7 = 0")
        mirror()
        vacuum()
        before = assert_current(url)
    db.sql("ALTER TABLE orders DROP total; UPDATE orders SET paid = 1 WHERE id < 50")
    entry = mirror()
    assert entry["lag_versions"] > 0 and "no response" in entry["error"]
    vacuum()
    with start() as url:
        if option.startswith("iceberg"):
            assert read(url) == before
        assert_current(url)
        cli.run("table", "drop", "shop.orders", "--yes")
        with pytest.raises((NoSuchTableError, polars.exceptions.ComputeError)):
            read(url)


def test_unity_catalog(db, catalog):
    for name, content in UNITY_FILES.items():
        db.cli.write(name, content)
    schema_tool = [*java("unity"), "io.unitycatalog.server.UnityCatalogServer", "--upgrade-schema"]
    subprocess.run(schema_tool, cwd=db.cli.cwd, check=True)
    ids = set()

    def client(url):
        return polars.Catalog(url, bearer_token=None, require_https=False)

    @contextlib.contextmanager
    def start():
        with catalog("unity") as url:
            if not client(url).list_catalogs():
                client(url).create_catalog("main")
            yield url

    def read(url):
        table = client(url).get_table_info("main", "shop", "orders")
        rows = client(url).scan_table("main", "shop", "orders").collect()
        assert table.get_polars_schema() == rows.schema
        ids.add(table.table_id)
        return rows.to_dicts()

    follow(db, start, "unity:main", read)
    assert len(ids) == 1, "the entry was created again, which loses its grants"


def test_iceberg_rest(db, catalog):
    db.cli.env["TIDEGATE_CATALOGS_ICEBERG_RECREATE"] = "true"

    def read(url):
        return load_catalog("test", type="rest", uri=url).load_table("shop.orders").scan().to_arrow().to_pylist()

    follow(db, lambda: catalog("iceberg"), "iceberg:lake", read)
