"""The guide leads from an unconfigured database to a queried table."""

import os

import pytest
from postgres_server import Server


@pytest.mark.core
def test_the_guide_works_as_written(repo, tmp_path, binary, monkeypatch):
    monkeypatch.syspath_prepend(repo / "tests/e2e/docs")
    from transcript import follow

    server = Server(tmp_path, wal_level="replica")
    try:
        monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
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

    server = Server(tmp_path, wal_level="replica")
    try:
        monkeypatch.setenv("PATH", f"{server.bin}{os.pathsep}{os.environ['PATH']}")
        text = (repo / "docs/polling.md").read_text()
        text = text.replace("5432", str(server.port)).replace("localhost", "127.0.0.1")
        assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
    finally:
        server.close()
