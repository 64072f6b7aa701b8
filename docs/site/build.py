"""Builds the manual's site with Zensical, and fails on a broken link or a page that the navigation lacks."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
DOCS, ROOT = HERE.parents[:2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
LINK = re.compile(r"(?<=\]\()[\w./-]+(?=\))")


def listing(source: Path) -> str:
    """A page with the text of a file, or of the files in a directory."""
    parts = ["---\nsearch: {exclude: true}\n---", f"# `{source.relative_to(ROOT)}`"]
    for path in sorted(source.iterdir()) if source.is_dir() else [source]:
        if path != source:
            parts.append(f"## `{path.name}`")
        content = path.read_bytes()
        parts.append("A binary file." if b"\0" in content else f"````{path.suffix[1:]}\n{content.decode()}\n````")
    return "\n\n".join(parts)


def add_listings(page: Path, staged: Path) -> None:
    """Gives each sample or source file that a page links to a page of its own, since the site lacks the repository."""
    copy, text = staged / page.relative_to(DOCS), page.read_text()
    for link in set(LINK.findall(text)):
        source = (page.parent / link).resolve()
        if source.is_dir() or not source.is_relative_to(DOCS):
            target = staged / "source" / f"{source.relative_to(ROOT)}.md"
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text(listing(source))
            text = text.replace(f"]({link})", f"]({os.path.relpath(target, copy.parent)})")
    copy.write_text(text)


def main() -> int:
    pages = list(DOCS.rglob("*.md"))
    listed = {DOCS / name for name in re.findall(r"\S+\.md$", (HERE / "mkdocs.yml").read_text(), re.MULTILINE)}
    if differing := listed.symmetric_difference(pages):
        sys.exit(f"the navigation in mkdocs.yml and the pages differ in {', '.join(sorted(map(str, differing)))}")

    environment, project = TARGET / "tools/zensical", TARGET / "manual"
    subprocess.run(["bash", ROOT / "tests/interop/environment", environment, HERE / "requirements.txt"], check=True)
    if project.exists():
        shutil.rmtree(project)
    shutil.copytree(DOCS, project / "docs", ignore=shutil.ignore_patterns(HERE.name))
    shutil.copy(HERE / "mkdocs.yml", project)
    shutil.copy(HERE / "theme.css", project / "docs")
    for page in pages:
        add_listings(page, project / "docs")
    return subprocess.run([environment / "bin/python", "-m", "zensical", "build", "--strict"], cwd=project).returncode


if __name__ == "__main__":
    sys.exit(main())
