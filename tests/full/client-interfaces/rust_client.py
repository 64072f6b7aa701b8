"""rust_client.py RELEASED CURRENT: compares the Rust client, and the types that it exposes, in two checkouts."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

# cargo-semver-checks does not follow re-exports into other crates. These are the top-level names that callers use.
EXPOSED = {
    "client": None,
    "rpc": {"batch", "flight", "job", "sql", "time", "v1", "warning"},
    "change": {
        *("BatchResult", "Clock", "Code", "Counters", "Error", "Kind", "LastingWarning", "Random", "Result"),
        *("Snapshot", "TableVersion", "Warning", "WarningCode", "Warnings"),
    },
}
# The exit code of a check that did not complete.
CARGO_ERROR = 101
# Results and specs may gain fields.
ADDED_FIELD = "constructible_struct_adds_field"
ALLOWED = {
    "client": {ADDED_FIELD},
    # A new RPC adds a method to the generated trait of its server.
    "rpc": {ADDED_FIELD, "trait_method_added"},
    # Warning codes are declared in alphabetical order, and are identified by their names.
    "change": {ADDED_FIELD, "enum_no_repr_variant_discriminant_changed"},
}


def document(checkout: str, side: str) -> dict[str, Any]:
    """Returns the rustdoc JSON of each crate. It reuses the dependencies in the workspace's target directory."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
    # A wrapper's path is part of the names of a workspace's artifacts, so neither side overwrites another build.
    wrapper = target / "client-interfaces" / side
    wrapper.parent.mkdir(parents=True, exist_ok=True)
    wrapper.write_text('#!/bin/sh\nexec "$@"\n')
    wrapper.chmod(0o755)
    variables = {
        "RUSTC_WORKSPACE_WRAPPER": str(wrapper),
        "RUSTDOC": str(Path(__file__).resolve().with_name("rustdoc-json")),
    }
    outputs = {crate: target / f"doc/tidegate_{crate}.json" for crate in EXPOSED}
    for output in outputs.values():
        output.unlink(missing_ok=True)
        # Cargo takes this page for the result, and may skip rustdoc while it exists.
        (output.with_suffix("") / "index.html").unlink(missing_ok=True)
    command = ["cargo", "doc", "--quiet", "--locked", "--no-deps", f"--manifest-path={checkout}/Cargo.toml"]
    packages = [f"--package=tidegate-{crate}" for crate in [*EXPOSED, "features"]]
    options = [f"--target-dir={target}", "--features=tidegate-features/tests"]
    subprocess.run(command + packages + options, env=os.environ | variables, check=True)
    return {crate: json.loads(output.read_text()) for crate, output in outputs.items()}


def keep_only(documentation: Any, names: set[str]) -> None:
    """Removes the other names from the crate's root, so that their items are no longer public."""
    index = documentation["index"]
    root = index[str(documentation["root"])]["inner"]["module"]
    items = [index[str(number)] for number in root["items"]]
    ids = {item["name"] or item["inner"]["use"]["name"]: item["id"] for item in items}
    root["items"] = [ids[name] for name in sorted(names)]


def is_compatible(crate: str, released: Any, current: Any) -> bool:
    with tempfile.TemporaryDirectory() as directory:
        command = ["cargo-semver-checks", "semver-checks", "--release-type=minor", "--color=never"]
        for side, documentation in [("baseline", released), ("current", current)]:
            path = Path(directory, f"{side}.json")
            path.write_text(json.dumps(documentation, separators=(",", ":")))
            command.append(f"--{side}-rustdoc={path}")
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    # The tool has no way to allow a lint when it compares JSON files.
    failed = set(re.findall(r"^--- failure (\w+):", done.stdout, re.MULTILINE))
    print(f"{done.stdout}tidegate-{crate}: failures that are not allowed: {sorted(failed - ALLOWED[crate])}")
    return done.returncode == 0 or (done.returncode != CARGO_ERROR and bool(failed) and failed <= ALLOWED[crate])


def main(released_checkout: str, current_checkout: str) -> int:
    released = document(released_checkout, "released")
    current = document(current_checkout, "current")
    for crate, names in EXPOSED.items():
        if names is not None:
            keep_only(released[crate], names)
    return sum(not is_compatible(crate, released[crate], current[crate]) for crate in EXPOSED)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
