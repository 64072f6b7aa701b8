"""The user's manual and the README do not grow. To make room, remove repetition; do not compress sentences."""

import pytest

PAGES_MAX = 60
# Counted as by `wc -w`, so examples and the bars of tables count too.
WORDS_MAX = 45_000
README_LINES_MAX = 120
NOT_COUNTED = {"CHANGELOG.md", "internals", "reference"}


@pytest.mark.core
def test_the_manual_stays_within_its_limits(repo):
    docs = repo / "docs"
    pages = [page for page in docs.rglob("*.md") if page.relative_to(docs).parts[0] not in NOT_COUNTED]
    assert 0 < len(pages) <= PAGES_MAX
    assert sum(len(page.read_text().split()) for page in pages) <= WORDS_MAX


@pytest.mark.core
def test_the_readme_is_short(repo):
    assert len((repo / "README.md").read_text().splitlines()) <= README_LINES_MAX
