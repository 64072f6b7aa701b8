"""Which releases of dbt Core the adapter's two builds accept."""

import tomllib

import pytest
from packaging.requirements import Requirement

pytestmark = pytest.mark.core


def load(repo, build):
    """Returns the requirements of dbt Core, and the rest of the build's metadata."""
    project = tomllib.loads((repo / "crates/client/dbt" / build / "pyproject.toml").read_text())["project"]
    requirements = project["dependencies"]
    project["dependencies"] = [own for own in requirements if not own.startswith("dbt-core")]
    return [Requirement(own) for own in requirements if own.startswith("dbt-core")], project


@pytest.mark.parametrize(
    ("build", "python", "accepted"),
    [(".", "3.13", [10, 11]), (".", "3.14", [12]), ("core-1.12", "3.10", [12])],
)
def test_only_python_3_14_or_the_second_build_needs_dbt_1_12(repo, build, python, accepted):
    requirements, _ = load(repo, build)
    [requirement] = [own for own in requirements if not own.marker or own.marker.evaluate({"python_version": python})]
    assert [minor for minor in range(9, 14) if f"1.{minor}.0" in requirement.specifier] == accepted


def test_the_builds_differ_only_in_dbt_core(repo):
    assert load(repo, ".")[1] == load(repo, "core-1.12")[1]
