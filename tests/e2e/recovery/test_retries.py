"""Retries of a committed batch id."""

import json

import pytest
from recovery_support import spec, up


@pytest.mark.parametrize("path", ["embedded", "upload", "url"])
@pytest.mark.core
def test_a_retry_needs_neither_the_file_nor_its_name(cli, serve, path):
    config = cli.write("node.json", json.dumps({"sources": {"directories": [str(cli.cwd / "in")]}}))
    first = cli.write("in/first.jsonl", [up(1, 1, "a")])
    node = cli if path == "embedded" else serve("--config", config)
    source = (lambda file: file.as_uri()) if path == "url" else str
    node.create(spec())
    result = node.apply("t", source(first), "--batch-id", "b")
    renamed = first.rename(first.with_name("done.jsonl"))

    assert not result["repeated"]
    assert node.apply("t", source(first), "--batch-id", "b") == result | {"repeated": True}
    assert node.apply("t", source(renamed), "--batch-id", "b") == result | {"repeated": True}

    other = cli.write("in/other.jsonl", [up(1, 1, "b")])
    assert "BATCH_CONTENT_MISMATCH" in node.fails("apply", "t", source(other), "--batch-id", "b")
    assert "NOT_FOUND" in node.fails("apply", "t", source(first), "--batch-id", "new")
