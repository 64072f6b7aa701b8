"""The documented watermark extraction keeps a table equal to PostgreSQL."""

import os
import shutil
import subprocess
import sys
import tempfile

import pytest
import tidegate
from adbc_driver_postgresql import dbapi


@pytest.fixture
def postgres(free_port):
    port = free_port()
    # PostgreSQL does not run as root.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)

        def run(*command):
            subprocess.run([*command, "-D", "data"], cwd=directory, user=user, check=True)

        run("initdb", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
        options = f"-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off"
        run("pg_ctl", "start", "-l", "log", "-o", options)
        yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        run("pg_ctl", "stop", "-m", "immediate")


def test_each_extraction_reads_only_recent_rows_and_misses_none(postgres, serve, repo):
    node = serve()
    script = [sys.executable, repo / "crates/client/python/examples/postgres_extract.py", postgres]
    with dbapi.connect(postgres, autocommit=True) as database, database.cursor() as cursor:

        def extract(change):
            cursor.executescript(change)
            printed = subprocess.check_output(script, env=node.env, text=True)
            cursor.execute("SELECT id, city, updated_at FROM customers WHERE NOT deleted ORDER BY id")
            with tidegate.connect(node.endpoint) as lake:
                rows = lake.read("customers").to_pylist()
            assert sorted(rows, key=lambda row: row["id"]) == cursor.fetch_arrow_table().to_pylist()
            return int(printed.split()[0])

        columns = "id bigint PRIMARY KEY, city text, updated_at timestamptz, deleted boolean DEFAULT false"
        hourly = "SELECT n, 'Pune', '2026-01-01Z'::timestamptz + n * interval '1 hour' FROM generate_series(1, 1000) n"
        assert extract(f"CREATE TABLE customers ({columns})") == 0
        assert extract(f"INSERT INTO customers {hourly}") == 1000
        assert extract("UPDATE customers SET city = 'Goa', updated_at = '2026-06-01 12:00Z' WHERE id <= 10") == 11
        # A row exactly at the watermark, then one from a transaction that started before it.
        assert extract("INSERT INTO customers VALUES (2000, 'Agra', '2026-06-01 12:00Z')") == 11
        assert extract("INSERT INTO customers VALUES (2001, NULL, '2026-06-01 11:58Z')") == 12
        assert extract("UPDATE customers SET deleted = true, updated_at = '2026-06-02Z' WHERE id = 500") == 13
