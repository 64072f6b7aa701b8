"""The manual defines what the product and its sources refer to, and its links resolve."""

import re
import subprocess

import pytest
from transcript import BLOCK

RULE = r"\bR-(?:[A-Z]{1,2}\d+[a-z]?|0)\b"
# The hints and deployment files of earlier releases name these pages.
RELEASED_PAGES = {"connections.md", "deployment.md", "guides/debezium-kafka.md", "reference/settings.md"}


def files(repo, *patterns):
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns]
    paths = [repo / name for name in subprocess.check_output(command, cwd=repo, text=True).splitlines()]
    assert paths
    return [path for path in paths if path.is_file()]


def prose(page):
    return BLOCK.sub("", page.read_text())


def links(page):
    for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))):
        if "://" not in link:
            path, _, anchor = link.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


def anchors(page):
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.core
def test_links_resolve(repo):
    broken = [
        f"{page.relative_to(repo)}: {target.name}#{anchor}"
        for page in files(repo, "*.md")
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert broken == []


@pytest.mark.core
def test_links_lead_from_the_readme_to_every_page(repo):
    pages = set((repo / "docs").rglob("*.md"))
    reached, pending = set(), {repo / "README.md"}
    while pending:
        reached |= pending
        pending = {target for page in pending for target, _ in links(page) if target in pages} - reached
    assert pages - reached == set()


@pytest.mark.core
def test_the_pages_that_messages_and_comments_name_exist(repo):
    sources = files(repo, "*.rs", "*.proto", "deploy")
    named = {name for path in sources for name in re.findall(r"(?<![\w/])docs/([\w/-]+\.md)", path.read_text())}
    assert [name for name in named | RELEASED_PAGES if not (repo / "docs" / name).is_file()] == []


@pytest.mark.core
def test_every_cited_rule_is_defined_once(repo):
    defined = re.findall(rf"^\| ({RULE}) \|", prose(repo / "docs/internals/rules.md"), re.MULTILINE)
    sources = files(repo, "*.rs", "*.proto", "*.py", "*.md", "tests/cases/*.json")
    cited = {rule for path in sources for rule in re.findall(RULE, path.read_text())}
    assert sorted(defined) == sorted(cited)


@pytest.mark.core
def test_every_spec_field_is_documented(repo):
    source = "".join(path.read_text() for path in files(repo, "crates/change/src/spec/*.rs"))
    structs = re.findall(r"^pub struct (?:Table|Column|Source)Spec \{(.*?)^\}", source, re.MULTILINE | re.DOTALL)
    assert len(structs) == 3
    fields = re.findall(r'(?:rename = "(\w+)"\)\]\s+)?pub (\w+):', "".join(structs))
    page = prose(repo / "docs/reference/fields.md").replace("`source.", "`").replace("`schema.", "`")
    assert [name for renamed, name in fields if f"`{renamed or name}`" not in page] == []
