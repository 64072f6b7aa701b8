"""`upgrade --check` on a data directory of release 0.7.0. Never regenerate it.

Its mirror `shop` has the table `prices` with a `numeric` column, which the view `top` reads and the view `counts`
does not. The pipeline `depot` applied a NULL to a `NOT NULL` column of `events`, and `ties` has had two events with one
sequence.
"""

import tarfile
from pathlib import Path

import pytest


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.core
def test_it_lists_the_effects_and_changes_nothing(cli):
    with tarfile.open(Path(__file__).parent / "format-4/warnings-0.7.0.tar.xz") as archive:
        archive.extractall(cli.cwd)
    before = contents(cli.cwd / "stored")
    report = cli.json("upgrade", "--check", "--local", "stored")
    assert contents(cli.cwd / "stored") == before

    findings = {(finding["effect"], finding["subject"]): finding for finding in report["findings"]}
    assert list(findings) == [
        ("stops", "table events, column v"),
        ("rewrites", "table shop.prices, column amount"),
        ("changes", "pipeline shop"),
        ("changes", "tables with `sequence_by`"),
        ("wrong_rows", "table events, column v"),
        ("wrong_rows", "table ties, column seq"),
    ]
    rewrite = findings["rewrites", "table shop.prices, column amount"]
    assert rewrite["readers"] == ["top"]
    assert rewrite["before"] == ["tidegate table acknowledge shop.prices --code NUMERIC_AS_STRING"]
    assert report["pause"] == ["depot"]


def test_it_names_a_refused_setting_and_does_not_pass_an_empty_directory(cli):
    assert "found no tables" in cli.fails("upgrade", "--check")
    cli.run("sql", "CREATE TABLE t (n INT)")
    assert cli.json("upgrade", "--check") == {"pause": [], "findings": []}
    check = ("upgrade", "--check", "--config", cli.write("node.yaml", "listen: 127.0.0.1:7420"))
    closed, ignored = cli.json(*check, env={"TIDEGATE_CLUSTER_GONE_AFTER": "30s"})["findings"]
    assert (closed["effect"], "no `auth`" in closed["message"]) == ("refuses", True)
    assert (ignored["effect"], "TIDEGATE_CLUSTER_GONE_AFTER" in ignored["message"]) == ("changes", True)
