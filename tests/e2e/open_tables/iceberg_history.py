"""A table that goes through an upgrade to Iceberg v3, a compaction and a restore, and what each version holds."""

import random

from open_tables_rig import alter, delta_rows, events, spec

SPEC = spec(maintenance="manual")
V3 = SPEC | {"iceberg_version": 3}


def build(cli, versions=30, rows=3000, **fields):
    """Returns the Delta rows by version. Batches differ in size, and so do their files and vectors."""
    dice, expected = random.Random(versions), {}
    cli.create(SPEC | fields)
    cli.apply("t", events(range(rows), 1))
    for version in range(2, versions + 1):
        if version == versions // 4 + 2:
            alter(cli, V3 | fields)
        elif version == versions * 2 // 3:
            cli.run("optimize", "t", "--full")
        elif version == versions * 2 // 3 + 2:
            cli.run("restore", "t", "--version", versions // 4 + 2)
        else:
            keys = dice.sample(range(rows + 50 * version), dice.choice([rows // 300, rows // 30, rows // 3]))
            cli.apply("t", events(keys[::4], version, "d") + events(set(keys) - set(keys[::4]), version))
    for version in range(1, versions + 1):
        expected[version] = delta_rows(cli, "t", "--version", version)
    return expected
