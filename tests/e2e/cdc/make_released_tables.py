"""make_released_tables.py BINARY: writes released-tables.tar.xz. BINARY must be 0.1.0 with storage format 1."""

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from change_events import mysql, pg, snapshot, spec

POSTGRES = [snapshot({1: "z", 2: "z", 3: "z"}, 500), [pg("d", 3, None, 600, 610)]]
TABLES = [
    (spec("hard"), POSTGRES),
    (spec("soft", schema=None, delete_mode="soft"), POSTGRES),
    (spec("appended", mode="append"), [[pg("c", 1, "a", 500, 400)]]),
    (spec("binlog"), [[mysql("c", 1, "z", 4, file=1)]]),
]

with tempfile.TemporaryDirectory() as directory:
    command, events = [sys.argv[1], "--local", directory], Path(directory, "events.jsonl")
    for table, batches in TABLES:
        table |= dict(log_retention="36500d", deleted_file_retention="36500d")
        subprocess.run([*command, "table", "create", "-f", "-"], input=json.dumps(table).encode(), check=True)
        for batch in batches:
            events.write_text("".join(json.dumps(event) + "\n" for event in batch))
            subprocess.run([*command, "apply", table["name"], events], check=True)
    with tarfile.open(Path(__file__).with_name("released-tables.tar.xz"), "w:xz") as archive:
        archive.add(Path(directory, "lake"), "lake")
