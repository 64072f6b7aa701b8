"""Gives a table the log that a week of commits would have left."""

import json
import os
import random
import re
import struct
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

HOUR_MS = 3_600_000
RETENTION_MS = 7 * 24 * HOUR_MS
# What has expired when the next vacuum is due.
EXPIRED_MS = 6 * HOUR_MS
FIRST_VERSION = 1_000
# The other commits are hard links to these.
DISTINCT_COMMITS = 600
CHECKPOINT_INTERVAL = 100
# Commits after the last checkpoint, so that the next one is due.
UNCHECKPOINTED = 3_000
Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
ATTEMPT = re.compile(r"-([0-9a-f]{8})-(\d+)-")


def last_checkpoint(table: Path) -> tuple[int, Path]:
    version = json.loads((table / "_delta_log/_last_checkpoint").read_text())["version"]
    return version, table / f"_delta_log/{version:020}.checkpoint.parquet"


def vector_uuid(writer: str, attempt: int) -> uuid.UUID:
    """Mirrors `dv::file_uuid`."""
    free = int(writer, 16) << 90 | attempt << 26
    return uuid.UUID(int=free >> 74 << 80 | 8 << 76 | (free >> 62 & 0xFFF) << 64 | 2 << 62 | free & (1 << 62) - 1)


def z85(data: bytes) -> str:
    words = struct.unpack(">4I", data)
    return "".join([Z85[word // unit % 85] for word in words for unit in (85**4, 85**3, 85**2, 85, 1)])


def replace(rows: pa.StructArray, **members: pa.Array) -> pa.StructArray:
    arrays = [members.get(field.name, rows.field(field.name)) for field in rows.type]
    return pa.StructArray.from_arrays(arrays, fields=list(rows.type), mask=rows.is_null())


def renamed(column: pa.Array, names: list[object]) -> pa.Array:
    """Replaces the distinct values of a column, in the order of their first occurrence."""
    return pa.array(names, column.type).take(column.dictionary_encode().indices)


def repeated_removes(sample: pa.StructArray, writer: str, starts_ms: range) -> Iterator[pa.StructArray]:
    """Repeats real `remove` actions, with new names and times, and numbers shuffled so that they compress no better."""
    dice = random.Random(1)
    vectors = sample.field("deletionVector")
    paths, places = sample.field("path"), pc.struct_field(vectors, "pathOrInlineDv")

    def moments(column: pa.Array, start_ms: int) -> list[int]:
        return sorted(dice.sample(range(start_ms, start_ms + starts_ms.step), pc.count_distinct(column).as_py()))

    for start_ms in starts_ms:
        times = sample.field("deletionTimestamp")
        files = [f"l0-{writer}-{attempt}-0.parquet" for attempt in moments(paths, start_ms)]
        ids = [z85(vector_uuid(writer, attempt).bytes) for attempt in moments(places, start_ms)]
        shuffled = vectors.take(pc.sort_indices(pc.random(len(vectors), initializer=start_ms)))
        numbers = {name: shuffled.field(name).fill_null(1) for name in ("offset", "sizeInBytes", "cardinality")}
        yield replace(
            sample,
            path=renamed(paths, [*files]),
            deletionTimestamp=renamed(times, [*moments(times, start_ms)]),
            deletionVector=replace(vectors, pathOrInlineDv=renamed(places, [*ids]), **numbers),
        )


def write_padded_checkpoint(state: pa.Table, removes: Iterator[pa.StructArray], path: Path) -> int:
    """Returns the number of rows."""
    column = pa.chunked_array(removes)
    nulls = {field.name: pa.nulls(len(column), field.type) for field in state.schema}
    padded = pa.concat_tables([state, pa.table(nulls | {"remove": column}, schema=state.schema)])
    pq.write_table(padded, path, row_group_size=65_536, compression="zstd", compression_level=3, store_schema=False)
    return len(padded)


def write_commits(log: Path, writer: str, versions: range, times_ms: range) -> None:
    for number, version in enumerate(versions):
        path = f"{log}/{version:020}.json"
        if number % (len(versions) // DISTINCT_COMMITS) == 0 or version == versions[-1]:
            info = {"inCommitTimestamp": times_ms[number], "engineInfo": "Tidegate/0.1.0", "operation": "MERGE"}
            Path(path).write_text(json.dumps({"commitInfo": info | {"txnId": f"{writer}-{times_ms[number]}"}}) + "\n")
            source = path
        else:
            os.link(source, path)


def age(table: Path, model: Path, commits: int) -> tuple[int, int]:
    """Replaces the log of `table`, whose latest version has a checkpoint, with commits over a week and six hours.

    Its checkpoints list removed files at the rate of the table `model`. Only the files that have expired exist.
    Returns the number of `remove` actions and of expired files.
    """
    log = table / "_delta_log"
    state = pq.read_table(last_checkpoint(table)[1])
    state = state.filter(state["remove"].is_null())
    writer = next(match[1] for path in table.glob("l0-*") if (match := ATTEMPT.search(path.name)))
    sampled_commits, sampled = last_checkpoint(model)
    sample = pq.read_table(sampled)["remove"].drop_null().combine_chunks()
    for path in log.iterdir():
        path.unlink()

    # The padding ends before the attempts that wrote the real files.
    end_ms = int(time.time() * 1000) - HOUR_MS
    step_ms = (RETENTION_MS + EXPIRED_MS - HOUR_MS) // commits
    times_ms = range(end_ms - commits * step_ms, end_ms, step_ms)
    versions = range(FIRST_VERSION, FIRST_VERSION + commits)
    write_commits(log, writer, versions, times_ms)

    oldest = log / f"{FIRST_VERSION:020}.checkpoint.parquet"
    rows = write_padded_checkpoint(state, repeated_removes(sample, writer, times_ms[::sampled_commits]), oldest)
    checkpoints = versions[:-UNCHECKPOINTED:CHECKPOINT_INTERVAL]
    for version in checkpoints[1:]:
        os.link(oldest, log / f"{version:020}.checkpoint.parquet")
    hint = {"version": checkpoints[-1], "size": rows, "sizeInBytes": oldest.stat().st_size}
    (log / "_last_checkpoint").write_text(json.dumps(hint))

    expired = times_ms[: EXPIRED_MS // step_ms]
    for attempt in expired:
        (table / f"l0-{writer}-{attempt}-0.parquet").touch()
        (table / f"deletion_vector_{vector_uuid(writer, attempt)}.bin").touch()
        (table / f"_tidegate/index/{writer}-{attempt}-0.run").touch()
    return rows - len(state), 3 * len(expired)
