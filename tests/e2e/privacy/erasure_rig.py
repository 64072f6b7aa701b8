"""Tables of every kind with marker values, and a scanner that shares no code with Tidegate."""

import contextlib
import io
import json
import random
import re

import fastavro
import pyarrow.parquet
import zstandard
from support.live_files import paths_below
from support.sample_seed import SEED

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
COLUMNS = {"id": "string", "seq": "long", "op": "string", "note": "string", "n": "long"}
CDC = {"keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'd'", "on_invalid": "quarantine"}
KINDS = {
    "plain": CDC,
    "feed": CDC | {"change_data_feed": True, "ignore_null_updates": True},
    "history": CDC | {"stored_as_scd_type": 2},
    "soft": CDC | {"delete_mode": "soft"},
    "iceberg": CDC | {"iceberg": True},
    "partitioned": CDC | {"iceberg": True, "partition_by": ["id"]},
    "mapped": CDC | {"column_mapping": "name"},
    "debezium": {"keys": ["id"], "source": {"format": "debezium"}, "on_invalid": "quarantine"},
    "snapshot": {"keys": ["id"], "mode": "snapshot"},
    "insert_only": {"keys": ["id"], "mode": "insert_only"},
    "append": {"mode": "append"},
}


def codes(result):
    return [warning["code"] for warning in result["warnings"]]


def decompressed(name, data):
    """Everything that a file says: its name, its bytes, and what it decodes to."""
    parts = [name.encode(), data]
    if data[:4] == data[-4:] == b"PAR1":
        parts.append(repr(pyarrow.parquet.ParquetFile(io.BytesIO(data)).read().to_pylist()).encode())
    elif data.startswith(b"Obj\x01"):
        parts.append(repr(list(fastavro.reader(io.BytesIO(data)))).encode())
    else:
        for frame in re.finditer(re.escape(ZSTD_MAGIC), data):
            with contextlib.suppress(zstandard.ZstdError):
                parts.append(zstandard.ZstdDecompressor().decompressobj().decompress(data[frame.start() :]))
    return b"\n".join(parts)


def files_below(*directories):
    for path in (path for directory in directories for path in paths_below(directory)):
        # A running node replaces files.
        with contextlib.suppress(FileNotFoundError):
            yield str(path), path.read_bytes() if path.is_file() else b""


def objects_of(bucket):
    for item in bucket.objects.all():
        # A node that has just started deletes its probe file.
        with contextlib.suppress(bucket.meta.client.exceptions.NoSuchKey):
            yield item.key, item.get()["Body"].read()


def holders(markers, files):
    """The names of the files that have one of the markers."""
    pattern = re.compile("|".join(markers).encode())
    return sorted(name for name, data in files if pattern.search(decompressed(name, data)))


class People:
    """A table's history. The erased people have the lowest and the highest key, which statistics record."""

    def __init__(self, cli, kind):
        self.cli, self.kind, rng = cli, kind, random.Random(f"{SEED}{kind}")
        self.ids = sorted(f"k{rng.getrandbits(44):011x}" for _ in range(8 if kind == "partitioned" else 40))
        self.erased = [self.ids[0], self.ids[-1], rng.choice(self.ids[1:-2])]
        self.markers = [marker for key in self.erased for marker in (key, key[::-1])]
        gone = [self.erased[2], self.ids[-2]]
        self.rounds = [
            [self.event(key, 1) for key in self.ids],
            [self.event(key, 2) for key in self.ids if key in self.erased or rng.random() < 0.3],
            [self.event(key, 3, "d") for key in gone] + [self.event(key, 3) for key in self.erased[:1]],
        ]
        if "on_invalid" in KINDS[kind]:
            self.rounds.append([self.event(key, 4, n="many") for key in [self.erased[1], self.ids[-2]]])
        if kind == "debezium":
            self.rounds.append([self.event(self.erased[1], 5, "d"), self.event("moved", 5, "c", note="other")])

    def event(self, key, seq, op="u", **values):
        row = {"id": key, "seq": seq, "op": op, "note": f"{key[::-1]}-{seq}", "n": seq} | values
        if self.kind != "debezium":
            return row
        source = {"connector": "mysql", "db": "d", "table": "t", "file": "b.000001", "pos": seq, "row": 0, "ts_ms": seq}
        return {"op": op, "before": row if op == "d" else None, "after": None if op == "d" else row, "source": source}

    def load(self):
        schema = [{"name": name, "type": kind} for name, kind in COLUMNS.items()]
        self.cli.create({"name": self.kind, "schema": schema} | KINDS[self.kind])
        self.replay()
        return self

    def replay(self, first_version=1):
        for version, events in enumerate(self.rounds, first_version):
            if self.kind == "snapshot":
                events = list({event["id"]: event for event in self.rounds[0] + events}.values())
            flags = ["--snapshot-version", version] if self.kind == "snapshot" else ["--batch-id", f"b{version}"]
            # An append table recognizes a replay by the file's name.
            self.cli.apply(
                self.kind, self.cli.write(f"input/{self.kind}-{version - first_version}.jsonl", events), *flags
            )

    def selection(self):
        if self.kind == "append":
            return ["--where", f"id IN {tuple(self.erased)}"]
        return ["--keys", self.cli.write("input/keys", "\n".join(json.dumps({"id": key}) for key in self.erased))]

    def rows(self):
        return sorted(self.cli.json("read", self.kind), key=repr)

    def others(self):
        return [row for row in self.rows() if row["id"] not in self.erased]
