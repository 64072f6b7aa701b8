"""Prints the tests that depend on the files changed since a commit: Rust filters, and below them e2e paths."""

import argparse
import json
import subprocess
import sys
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).resolve().parent.parent
ALL = "."
Dependencies = dict[str, set[str]]
# Every end-to-end test runs the binary, but these crates serve only some features. Any other crate selects all tests.
# That includes `sql`, through which most tests read their rows, and `privacy`, which every batch passes.
FEATURES_OF_CRATE = {
    "capture": ["postgres", "mysql"],
    "iceberg": ["open_tables"],
    "mysql": ["mysql"],
    "postgres": ["postgres"],
    "simulation": [],
    "source-database": ["postgres", "mysql"],
}
# A feature is a directory of tests/e2e. The tests of these other directories use it, or its support files.
DEPENDENT_FEATURES = {
    "deploy": ["docs", "install"],
    "docs": [
        "cdc",
        "cli",
        "dbt_adapter",
        "deploy",
        "files",
        "install",
        "mysql",
        "operations",
        "pipelines",
        "postgres",
        "sql",
    ],
    "mysql": ["cli", "docs", "operations", "privacy"],
    "open_tables": ["cli", "docs", "postgres", "privacy", "storage"],
    "postgres": ["cli", "dbt_adapter", "docs", "operations", "pipelines", "privacy"],
    "privacy": ["postgres"],
    "released": ["sql", "storage"],
}


def with_dependent_features(*features: str) -> set[str]:
    return {name for feature in features for name in [feature, *DEPENDENT_FEATURES.get(feature, [])]}


def dependents(crate: str, dependencies: Dependencies) -> set[str]:
    """The crate and all that depend on it, by the names of their directories."""
    found = {crate}
    while more := {name for name, used in dependencies.items() if used & found} - found:
        found |= more
    return found


def affected(path: str, dependencies: Dependencies) -> tuple[set[str], set[str]]:
    """The crates and the end-to-end directories that a file can affect."""
    match PurePosixPath(path).parts:
        case ("crates", "client", "python", *_):
            return set(), {ALL}
        case ("crates", "client", "dbt", *_):
            return set(), {"dbt_adapter", "install"}
        case ("crates", crate, "tests", *_):
            return {crate}, set()
        case ("crates", crate, *_):
            return dependents(crate, dependencies), with_dependent_features(*FEATURES_OF_CRATE.get(crate, [ALL]))
        case ("README.md",):
            return {"tests"}, {"docs"}
        case ("docs", *_):
            return set(), with_dependent_features("docs")
        case ("deploy", *_):
            return set(), with_dependent_features("deploy")
        case ("tests", "e2e", _) | ("tests", "e2e", "support", *_):
            return set(), {ALL}
        case ("tests", "e2e", directory, name) if name.startswith("test_"):
            return set(), {directory}
        case ("tests", "e2e", directory, _, *_):
            return set(), with_dependent_features(directory)
        case ("tests", "tests", *_):
            return {"tests"}, set()
        case ("benches", "workloads", *_):
            return set(), {"operations"}
        case ("tests", "full", *_) | ("benches", *_):
            return set(), set()
    return set(dependencies), {ALL}


def selection(paths: list[str], dependencies: Dependencies) -> tuple[list[str], list[str]]:
    found = [affected(path, dependencies) for path in paths]
    crates = sorted({f"{crate}/" for crates, _ in found for crate in crates})
    directories = {directory for _, directories in found for directory in directories}
    # The structure tests read every file.
    return [*crates, "structure::"], [ALL] if ALL in directories else sorted(directories)


def output(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        sys.exit(f"tests/changed.py: `{' '.join(command)}` failed")
    return done.stdout


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", nargs="?", default="HEAD")
    commit = parser.parse_args().commit
    packages = json.loads(output("cargo", "metadata", "--no-deps", "--format-version", "1"))["packages"]
    dependencies = {
        Path(package["manifest_path"]).parent.name: {
            Path(used["path"]).name for used in package["dependencies"] if "path" in used
        }
        for package in packages
    }
    paths = output("git", "diff", "--name-only", "--no-renames", commit, "--").splitlines()
    paths += output("git", "ls-files", "--others", "--exclude-standard").splitlines()
    filters, directories = selection(paths, dependencies)
    print(*filters)
    print(*[directory for directory in directories if (ROOT / "tests/e2e" / directory).is_dir()])


if __name__ == "__main__":
    main()
