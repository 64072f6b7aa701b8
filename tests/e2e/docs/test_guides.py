"""The pages whose examples need only the binary run as written."""

from pathlib import Path

import pytest
from transcript import follow

DOCS = Path(__file__).parents[3] / "docs"
NAMES = ["erasure", "formats", "history", "privacy", "snapshots"]
PAGES = [DOCS / f"{name}.md" for name in [*NAMES, "guides/debezium-kafka", "guides/debezium-mongodb", "guides/dms"]]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
@pytest.mark.core
def test_a_page_prints_what_it_shows(page, tmp_path, binary):
    text = page.read_text()
    assert follow(text, tmp_path, binary) == text.count("\n$ ") > 0
