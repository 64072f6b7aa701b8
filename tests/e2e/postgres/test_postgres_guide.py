"""The guide leads from an unconfigured database to a queried table."""

import os

import pytest
from postgres_server import Server

CRM = """
CREATE TABLE leads (id int PRIMARY KEY, city text, updated_at timestamptz DEFAULT now());
CREATE INDEX ON leads (updated_at);
INSERT INTO leads VALUES (1, 'Oslo'), (2, 'Lima');
CREATE VIEW cities AS SELECT city, count(*) AS leads FROM leads GROUP BY city;
GRANT SELECT ON leads, cities TO reader;
"""


@pytest.mark.core
def test_the_guide_works_as_written(repo, tmp_path, binary, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    server = Server(tmp_path, wal_level="replica", max_slot_wal_keep_size=-1)
    try:
        monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
        server.sql("CREATE ROLE app; CREATE DATABASE shop OWNER app")
        server.sql("SET ROLE app; CREATE TABLE orders (id int PRIMARY KEY, item text, total numeric(8, 2))", "shop")
        server.sql("INSERT INTO orders VALUES (1, 'lamp', 40), (2, 'desk', 250)", "shop")
        text = (
            (repo / "docs/postgres.md").read_text().replace("5432", str(server.port)).replace("localhost", "127.0.0.1")
        )
        if server.version < 15:
            text = text.replace("FOR TABLES IN SCHEMA public", "FOR ALL TABLES")
        before, _, after = text.partition("```sh\nsudo systemctl restart postgresql\n```")
        steps = follow(before, tmp_path, binary)
        server.stop(crash=False)
        server.start()
        monkeypatch.setenv("DATABASE_URL", server.url("shop", "tidegate:secret"))
        assert steps + follow(after, tmp_path, binary) == text.count("\n$ ") > 0
        assert server.sql("TABLE pg_replication_slots") == ""
    finally:
        server.close()


@pytest.mark.core
def test_the_polling_page_works_as_written(repo, tmp_path, binary, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    server = Server(tmp_path, wal_level="replica", max_slot_wal_keep_size=-1)
    try:
        monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
        text = (repo / "docs/polling.md").read_text()
        server.sql("CREATE DATABASE crm; CREATE ROLE reader LOGIN PASSWORD 'secret'")
        server.sql(CRM, "crm")
        monkeypatch.setenv("DATABASE_URL", server.url("crm", "reader:secret"))
        assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
        server.sql("UPDATE leads SET city = 'Oslo', updated_at = now() WHERE id = 2", "crm")
        follow(f"{text}```console\n$ tidegate read crm.cities -o csv\ncity,leads\nOslo,2\n```", tmp_path, binary)
    finally:
        server.close()
