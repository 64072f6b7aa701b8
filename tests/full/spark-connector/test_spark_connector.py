"""Spark writes through the connector. An append table shows every repeated row, and delta-rs reads it."""

import os
import signal
import site
import subprocess
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import deltalake
import pyarrow as pa
import pytest

HERE = Path(__file__).resolve().parent
# The order ids of each micro-batch. The join drops all of the fourth.
BATCHES = [range(0, 300), range(300, 600), range(600, 900), range(-10, 0), range(900, 1200)]
LATER = range(1200, 1250)
TYPED = {
    "id": 1,
    "seq": 1,
    "flag": True,
    "tiny": 7,
    "ratio": 1.5,
    "amount": Decimal("12345678901234567890.12"),
    "raw": b"\x00\xff",
    "day": date(1999, 12, 31),
    "at": datetime(2026, 3, 1, 0, 0, 0, 1, UTC),
    "wall": datetime(2026, 3, 1, 5, 30),
    "items": [1, None],
    "tags": [("a", ["é"])],
    "detail": {"at": datetime(2026, 3, 1, tzinfo=UTC), "lines": [{"n": 2}]},
    "note": None,
}


class Spark:
    """Runs job.py with one PySpark environment. The workers' logs go to a Spark home in the test's directory."""

    def __init__(self, environment, cli, repo):
        root, self.cwd = Path(os.environ["TIDEGATE_TEST_TOOLS"]) / environment, cli.cwd
        self.python, self.faults, self.log = root / "bin/python", cli.cwd / "faults", cli.cwd / "driver.log"
        for name in ("faults", "events", "spark-home"):
            (cli.cwd / name).mkdir()
        for name in ("bin", "jars", "python"):
            (cli.cwd / "spark-home" / name).symlink_to(next(root.glob("lib/*/site-packages/pyspark")) / name)
        paths = [HERE / "faults", repo / "crates/client/python/src"]
        if not environment.endswith("3.5"):
            paths.append(site.getsitepackages()[0])
        self.env = cli.env | {
            "PYTHONPATH": os.pathsep.join(map(str, paths)),
            "PYSPARK_PYTHON": str(self.python),
            "SPARK_HOME": str(cli.cwd / "spark-home"),
            "SPARK_LOCAL_IP": "127.0.0.1",
            "SPARK_LOCAL_HOSTNAME": "127.0.0.1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "FAULTS": str(self.faults),
        }

    @contextmanager
    def driver(self, *args):
        """Leaving the block kills the driver and its executors."""
        with self.log.open("a") as log:
            command = [self.python, HERE / "job.py", *args]
            driver = subprocess.Popen(command, cwd=self.cwd, env=self.env, stdout=log, stderr=log, process_group=0)
        try:
            yield driver
        finally:
            with suppress(ProcessLookupError):
                os.killpg(driver.pid, signal.SIGKILL)
            driver.wait()


def read(node, table):
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(node.location(table)))
    return pa.table(query.execute("SELECT * FROM t ORDER BY id").read_all()).to_pylist()


def assert_orders(node, batches):
    expected = [(order, f"city-{order % 5}") for batch in batches for order in batch if order >= 0]
    assert [(row["id"], row["city"]) for row in read(node, "orders")] == expected
    assert deltalake.DeltaTable(node.location("orders")).version() == sum(batch[0] >= 0 for batch in batches)


def write_orders(cli, directory, batches):
    for number, batch in enumerate(batches):
        orders = [{"id": order, "city_id": order % 5 if order >= 0 else -1} for order in batch]
        # Spark takes files in the order of their modification times.
        os.utime(cli.write(f"{directory}/{number}.json", orders), (1e9 + number, 1e9 + number))


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("environment", "store"), [("spark-python", "local"), ("spark-python-4.0", "s3"), ("spark-python-3.5", "local")]
)
def test_a_stream_is_exact_after_killed_tasks_and_a_restart(environment, store, cli, s3, serve, repo, eventually):
    directory = cli.cwd / "staging"
    directory.mkdir()
    staging = "s3://landing/staging" if store == "s3" else str(directory)
    token = cli.run("token", "create", "etl", "--role", "writer", "--file", "tokens.yaml").stdout.strip()
    sources = {"TIDEGATE_SOURCES_DIRECTORIES": str(directory), "TIDEGATE_SOURCES_PREFIXES": "s3://landing/staging"}
    node = serve(env=sources | {"TIDEGATE_AUTH_TOKENS_FILE": "tokens.yaml"})
    node.env["TIDEGATE_TOKEN"] = token
    columns = [{"name": "id", "type": "long"}, {"name": "city", "type": "string"}, {"name": "noise", "type": "string"}]
    node.create({"name": "orders", "mode": "append", "schema": columns})
    for table in ("numbers", "parts"):
        node.create({"name": table, "mode": "append", "schema": columns[:1]})
    node.create({"name": "typed", "keys": ["id"], "sequence_by": "seq"})
    write_orders(cli, "input", BATCHES)
    write_orders(cli, "later", [LATER])
    spark = Spark(environment, cli, repo)
    spark.env["ETL_TOKEN"] = token

    def staged():
        return [*directory.rglob("*.parquet"), *(item.key for item in s3.objects.all() if item.key[-1] != "/")]

    with spark.driver(node.endpoint, staging, "stream") as driver:
        eventually(lambda: (spark.faults / "committed").exists() or driver.poll() is not None, seconds=500)
        assert driver.poll() is None, spark.log.read_text()
    assert (spark.faults / "killed-task").exists() and (spark.faults / "killed-executor").exists()
    assert len(list(spark.faults.glob("executor-*"))) >= 2
    assert staged() and not (cli.cwd / "checkpoint/commits/2").exists()
    assert_orders(node, BATCHES[:3])

    has_batch_writer = not environment.endswith("3.5")
    steps = ["stream", "new-checkpoint", "types", "names", *["batch"] * has_batch_writer]
    with spark.driver(node.endpoint, staging, *steps) as driver:
        assert driver.wait() == 0, spark.log.read_text()
    assert_orders(node, [*BATCHES, LATER])
    assert read(node, "typed") == [TYPED]
    assert read(node, "parts") == [{"id": 1}, {"id": 2}]
    if has_batch_writer:
        assert [row["id"] for row in read(node, "numbers")] == [*range(110), 200, 201, 202]
        assert deltalake.DeltaTable(node.location("numbers")).version() == 3
    assert staged() == []
    assert "-2 is already committed" in spark.log.read_text()

    written = [path for path in cli.cwd.rglob("*") if path.is_file()]
    assert {"events", "spark-home", "checkpoint"} <= {path.relative_to(cli.cwd).parts[0] for path in written}
    assert [path for path in written if token.encode() in path.read_bytes()] == []


@pytest.mark.timeout(1200)
def test_replays_variants_and_many_tasks(cli, serve, repo):
    (staging := cli.cwd / "staging").mkdir()
    node = serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(staging)})
    columns = [{"name": "id", "type": "long"}, {"name": "v", "type": "struct<value: binary, metadata: binary>"}]
    node.create({"name": "encoded", "mode": "append", "schema": columns})
    for table in ("replayed", "tasks"):
        node.create({"name": table, "mode": "append", "schema": columns[:1]})
    for table in ("streamed", "each"):
        node.create({"name": table, "keys": ["id"], "sequence_by": "id"})
    node.create({"name": "typed", "keys": ["id"], "sequence_by": "seq"})
    spark = Spark("spark-python", cli, repo)
    spark.env["ETL_TOKEN"] = "unused"
    with spark.driver(node.endpoint, staging, "types", "variants", "replay", "many-tasks") as driver:
        assert driver.wait() == 0, spark.log.read_text()

    assert read(node, "typed") == [TYPED]
    text = '{"a":[1,"é"]}'
    for table in ("streamed", "each"):
        assert read(node, table) == [
            {"id": 1, "v": text, "items": [text, None], "tags": [("k", text)], "detail": {"v": text}},
            {"id": 2, "v": None, "items": [None, None], "tags": [("k", None)], "detail": None},
        ]
    assert read(node, "encoded")[0]["v"]["metadata"] == b"\x01\x01\x00\x01a"
    assert read(node, "replayed") == [{"id": 1}]
    [warning] = node.json("table", "describe", "replayed")["warnings"]
    assert warning["code"] == "REPLAY_MISMATCH"
    assert [row["id"] for row in read(node, "tasks")] == list(range(70))
    assert [path for path in staging.rglob("*") if path.is_file()] == []
