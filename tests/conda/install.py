"""Solves and installs packages of conda-forge."""

import argparse
import asyncio
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import rattler

# Later uploads are ignored, so that a request keeps resolving to the same builds. Move this date to upgrade.
UPLOADED_BEFORE = datetime(2027, 1, 1, tzinfo=UTC)
# PostgreSQL loads libiconv through libxml2, but can resolve without it.
EXTRA_DEPENDENCIES = {"postgresql": ["libiconv"]}
SERVERS = ["postgres", "mysqld"]


async def install(prefix: Path, packages: list[str], with_dependencies: bool) -> None:
    # The installed files are hard links, so the cache is on the same disk and need not stay.
    with tempfile.TemporaryDirectory(dir=prefix.parent) as cache:
        gateway = rattler.Gateway(cache_dir=Path(cache) / "index")
        if with_dependencies:
            machine = rattler.VirtualPackage.detect()
            extra = [name for package in packages for name in EXTRA_DEPENDENCIES.get(package.partition("=")[0], [])]
            records = await rattler.solve(
                ["conda-forge"],
                packages + extra,
                gateway=gateway,
                virtual_packages=machine,
                exclude_newer=UPLOADED_BEFORE,
            )
        else:
            platforms = [rattler.Platform.current(), "noarch"]
            found = [await gateway.query(["conda-forge"], platforms, [name], recursive=False) for name in packages]
            records = [max(record for records in lists for record in records) for lists in found]
        await rattler.install(records, prefix, cache_dir=Path(cache) / "packages", show_progress=False)


def check_servers(prefix: Path) -> None:
    """Fails if a server lacks a library, so that the installation is not kept as complete."""
    for name in SERVERS:
        if (program := prefix / "bin" / name).exists():
            subprocess.run([program, "--version"], check=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("prefix", type=Path)
    parser.add_argument("--no-deps", action="store_true")
    parser.add_argument("packages", nargs="+")
    options = parser.parse_args()
    asyncio.run(install(options.prefix.resolve(), options.packages, not options.no_deps))
    check_servers(options.prefix)
