"""The README stays short. To make room, move details to the manual; do not compress sentences."""

import pytest

README_LINES_MAX = 120


@pytest.mark.core
def test_the_readme_is_short(repo):
    assert len((repo / "README.md").read_text().splitlines()) <= README_LINES_MAX
