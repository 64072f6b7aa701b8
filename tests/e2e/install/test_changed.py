"""`tests/run --changed` selects tests by what depends on a file."""

import runpy

import pytest

DEPENDENCIES = {"merge": set(), "mysql": set(), "apply": {"merge"}, "cli": {"apply", "mysql"}}


@pytest.mark.parametrize(
    ("paths", "crates", "directories"),
    [
        (["crates/merge/src/lib.rs", "docs/cli.md"], ["apply/", "cli/", "merge/"], ["."]),
        (["crates/mysql/src/lib.rs"], ["cli/", "mysql/"], ["cli", "docs", "mysql", "operations", "privacy"]),
        (["crates/sql/src/lib.rs"], ["sql/"], ["."]),
        (["crates/privacy/src/lib.rs"], ["privacy/"], ["."]),
        (["tests/e2e/support/mirror.py"], [], ["."]),
        (["tests/e2e/released/views/data.tar.xz"], [], ["released", "sql", "storage"]),
        (
            ["crates/merge/tests/rules.rs", "tests/e2e/sql/test_a.py", "README.md"],
            ["merge/", "tests/"],
            ["docs", "sql"],
        ),
        (["Cargo.lock"], ["apply/", "cli/", "merge/", "mysql/"], ["."]),
    ],
)
@pytest.mark.core
def test_a_change_selects_its_dependents(repo, paths, crates, directories):
    selection = runpy.run_path(str(repo / "tests/changed.py"))["selection"]
    assert selection(paths, DEPENDENCIES) == ([*crates, "structure::"], directories)
