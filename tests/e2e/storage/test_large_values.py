"""Documents that compress well take no more memory than the limit, whatever reads them."""

import subprocess
import sys

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

LIMIT_MIB = 512
DOCUMENTS_PER_FILE = 4
KEYS = 20_000
FIRST = 15_000
MEASURE = """import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss, file=sys.stderr)"""


def run(cli, *args):
    """Returns the output of a command, after checking its peak memory."""
    # A process starts with the peak of its parent, so a small one runs the command.
    command = [sys.executable, "-c", MEASURE, cli.binary, *map(str, args), "--memory-limit", f"{LIMIT_MIB}MiB"]
    done = subprocess.run(command, cwd=cli.cwd, env=cli.env, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    assert int(done.stderr.split()[-1]) >> 10 <= LIMIT_MIB, args
    return done.stdout


@pytest.mark.parametrize(("files", "length"), [pytest.param(2, 1 << 20, marks=pytest.mark.core), (16, 10 << 20)])
def test_every_use_of_large_documents_keeps_the_memory_limit(cli, files, length):
    schema = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}, {"name": "doc", "type": "string"}]
    spec = {"name": "t", "keys": ["id"], "sequence_by": "seq", "schema": schema, "maintenance": "manual"}
    cli.create(spec | {"ignore_null_updates": True})

    def apply(seq, documents):
        rows = {"id": list(documents), "seq": [seq] * len(documents), "doc": pa.array(documents.values(), pa.string())}
        pq.write_table(pa.table(rows), cli.cwd / "batch.parquet", compression="zstd", write_statistics=False)
        run(cli, "apply", "t", "batch.parquet")

    def summary(path):
        return duckdb.sql(f"SELECT count(*), sum(strlen(doc)), sum(doc[:8]::INT * id) FROM '{path}'").fetchone()

    # The keys of the files alternate, so a compaction has a document of each in hand.
    apply(0, {key: f"{key:08}" for key in range(KEYS)})
    large = range(FIRST, FIRST + files * DOCUMENTS_PER_FILE)
    for file in range(files):
        apply(1, {key: f"{key:08}".ljust(length) for key in large[file::files]})
    expected = (KEYS, 8 * KEYS + len(large) * (length - 8), sum(key * key for key in range(KEYS)))
    run(cli, "optimize", "t", "--full")

    # A partial update reads the stored documents, and the feed pairs them with the new ones.
    apply(2, dict.fromkeys(range(FIRST - 1000, FIRST + 1000)))
    version = cli.json("table", "describe", "t")["version"]
    cli.write("feed.parquet", run(cli, "changes", "t", "--from", version, "-o", "parquet"))
    assert summary(cli.cwd / "feed.parquet")[:2] == (4000, 2 * (8 * 2000 + len(large) * (length - 8)))

    run(cli, "export", "t", "exported")
    assert summary(cli.cwd / "exported/*.parquet") == expected
    for query in ["SELECT * FROM t", "SELECT * FROM t WHERE id % 1000 + seq >= 0"]:
        assert summary(cli.write("rows.parquet", run(cli, "sql", query, "-o", "parquet"))) == expected
