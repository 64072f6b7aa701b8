"""The manual's examples work as written."""

import pytest
from transcript import follow

WALKTHROUGHS = [["README.md", "docs/table-format.md"], ["docs/getting-started.md"], ["docs/python.md"]]
WALKTHROUGHS += [["docs/warnings.md"], ["docs/expectations.md"], ["docs/python-pipelines.md"]]
WALKTHROUGHS += [["docs/open-tables.md"], ["docs/jobs.md"]]


@pytest.mark.parametrize("pages", WALKTHROUGHS, ids="+".join)
def test_commands_print_what_the_page_shows(pages, repo, tmp_path, binary, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(repo / "crates/client/python/src"))
    text = "".join((repo / page).read_text() for page in pages)
    assert follow(text, tmp_path, binary) == text.count("\n$ ") + text.count("```python\n") > 0


@pytest.mark.parametrize("session", ["$ tidegate read missing | cat", "$ tidegate --version\nanother program"])
def test_a_wrong_example_is_noticed(session, tmp_path, binary):
    with pytest.raises(AssertionError, match="tidegate"):
        follow(f"```console\n{session}\n```\n", tmp_path, binary)
