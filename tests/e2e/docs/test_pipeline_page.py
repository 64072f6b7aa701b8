"""The examples of the pipelines page work as written."""

from transcript import follow


def test_the_pipelines_page(repo, tmp_path, binary):
    text = (repo / "docs/pipelines.md").read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
