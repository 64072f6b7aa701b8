"""The manual's examples work as written."""

import os

import pytest
from transcript import follow

WALKTHROUGHS = ["python.md", "expectations.md", "python-pipelines.md", "open-tables.md", "jobs.md", "schedulers.md"]


@pytest.mark.parametrize("page", WALKTHROUGHS)
def test_commands_print_what_the_page_shows(page, repo, tmp_path, binary, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(repo / "crates/client/python/src"))
    text = (repo / "docs" / page).read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") + text.count("```python\n") > 0


@pytest.fixture
def server(repo, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/postgres")
    from postgres_server import Server

    server = Server(tmp_path)
    monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
    yield server
    server.close()


@pytest.mark.core
def test_the_readme(repo, tmp_path, binary, server, monkeypatch):
    server.sql("CREATE DATABASE shop")
    server.sql("CREATE TABLE orders (id int PRIMARY KEY, item text, total numeric(8, 2))", "shop")
    server.sql("INSERT INTO orders VALUES (1, 'lamp', 40), (2, 'desk', 250)", "shop")
    monkeypatch.setenv("DATABASE_URL", server.url("shop"))
    text = (repo / "README.md").read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0


def test_the_lookup_page(repo, tmp_path, binary, server, monkeypatch):
    server.sql("CREATE DATABASE shop")
    server.sql("CREATE TABLE orders (id int PRIMARY KEY, item text, total numeric(8, 2))", "shop")
    server.sql("INSERT INTO orders VALUES (1, 'lamp', 40), (2, 'desk', 250)", "shop")
    monkeypatch.setenv("DATABASE_URL", server.url("shop"))
    monkeypatch.setenv("PYTHONPATH", str(repo / "crates/client/python/src"))
    text = (repo / "docs/lookups.md").read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") + text.count("```python\n")


def test_getting_started_and_the_mirror_page(repo, tmp_path, binary, server, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/interop")
    from readers import open_duckdb

    def check(page):
        text = (repo / "docs" / page).read_text().replace("5432", str(server.port)).replace("localhost", "127.0.0.1")
        assert follow(text, tmp_path, binary) == text.count("\n$ ") + text.count("```python\n") > 0

    check("getting-started.md")
    query = (repo / "docs/getting-started.md").read_text().partition("```sql\n")[2].partition("```")[0]
    monkeypatch.chdir(tmp_path)
    [(total,)] = open_duckdb(("delta",)).execute(query).fetchall()
    assert str(total) == server.sql("SELECT sum(total) FROM orders", "shop")
    assert server.sql("TABLE pg_replication_slots") == ""
    monkeypatch.setenv("DATABASE_URL", server.url("shop"))
    check("mirrors.md")
    check("verification.md")


@pytest.mark.parametrize("session", ["$ tidegate read missing | cat", "$ tidegate --version\nanother program"])
@pytest.mark.core
def test_a_wrong_example_is_noticed(session, tmp_path, binary):
    with pytest.raises(AssertionError, match="tidegate"):
        follow(f"```console\n{session}\n```\n", tmp_path, binary)
