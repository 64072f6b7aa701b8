"""`trigger.max_interval`, and the metrics of a table's cost."""

import re
import urllib.request

import pytest
from pipeline_events import events_applied, once, pipeline, rows

PACED = {"interval": "10ms", "max_interval": "500ms"}
# This gives a batch a read buffer of 2 MiB.
MEMORY = {"TIDEGATE_MEMORY": "16MiB"}


def padded(records):
    """Adds 10 kB to each record, in a field that is not stored."""
    return [(key, value | {"padding": "x" * 10_000}) for key, value in records]


def samples(address, name):
    """The values of a metric, by the text of their labels."""
    with urllib.request.urlopen(f"http://{address}/metrics") as response:
        found = re.findall(rf"^tidegate_{name}{{(.*)}} (\S+)$", response.read().decode(), re.MULTILINE)
    return {labels: float(value) for labels, value in found}


@pytest.mark.core
def test_a_paced_batch_exceeds_the_read_buffer(cli, kafka, db):
    kafka.send("shop.a", padded(db.workload(["a"], 299)), 0)
    for name, trigger in [("plain", {}), ("paced", PACED), ("limited", PACED | {"max_events": 100})]:
        file = pipeline(cli, kafka.source(), [{"name": name}], name=name, trigger=trigger)
        assert once(cli, file, env=MEMORY)[name]["version"] == {"plain": 2, "paced": 1, "limited": 3}[name]
        assert cli.rows(name) == db.rows("a")


def test_tables_take_a_spooled_batch_from_their_own_offsets(cli, kafka, db):
    for _ in range(2):
        kafka.send("shop.a", padded(db.workload(["a"], 149)), 0)
        once(cli, pipeline(cli, kafka.source(), trigger=PACED))
    cli.run("restore", "a", "--version", "1")
    result = once(cli, pipeline(cli, kafka.source(), [{}, {"name": "added"}], trigger=PACED), env=MEMORY)
    assert (result["a"]["events"], result["added"]["events"]) == (150, 300)
    assert cli.rows("a") == cli.rows("added") == db.rows("a")


def test_a_paced_pipeline_applies_each_record_once_through_kills(cli, kafka, db, background, eventually):
    cli.env |= MEMORY
    file = pipeline(cli, kafka.source(), trigger=PACED)
    for partition in range(3):
        process = background(file)
        kafka.send("shop.all", db.workload(["a", "b"], 8), partition)
        eventually(lambda: rows(cli, "a") == db.rows("a"))
        kafka.send("shop.all", padded(db.workload(["a", "b"], 298)), partition)
        process.kill()
        process.wait()
    once(cli, file)
    assert (cli.rows("a"), cli.rows("b")) == (db.rows("a"), db.rows("b"))
    assert events_applied(cli, "a") + events_applied(cli, "b") == 930


def test_the_maximum_must_not_be_below_the_interval(cli, kafka):
    file = pipeline(cli, kafka.source(), trigger={"max_interval": "500ms"})
    done = cli.run("pipeline", "run", "-f", file, "--once", code=None)
    assert done.returncode and "expected at least trigger.interval, which is 1s" in done.stderr


def test_metrics_show_the_interval_and_the_bytes_of_maintenance(serve, free_port, kafka, db, eventually):
    address = f"127.0.0.1:{free_port()}"
    node = serve("--http", address)
    kafka.send("shop.a", db.workload(["a"], 30), 0)
    node.run("pipeline", "create", "-f", pipeline(node, kafka.source(), trigger=PACED))
    eventually(lambda: rows(node, "a") == db.rows("a"))
    kafka.send("shop.a", [db.change("a", 0, 1)], 0)
    eventually(lambda: rows(node, "a") == db.rows("a"))
    eventually(lambda: samples(address, "pipeline_paced_interval_seconds") == {'pipeline="p"': 0.5})
    node.run("optimize", "a", "--full")
    assert samples(address, "table_info") == {'table="a",location="a"': 1}
    written = samples(address, "table_written_bytes_total")
    for kind, pattern in [("data", "*.parquet"), ("deletion_vectors", "*.bin")]:
        files = (node.cwd / node.location("a")).glob(pattern)
        assert written[f'location="a",kind="{kind}"'] == sum(path.stat().st_size for path in files)
    assert samples(address, "table_store_requests_total")['location="a",operation="put"'] >= 8
    node.run("pipeline", "pause", "p")
    node.run("table", "drop", "a", "--yes")
    assert samples(address, "table_written_bytes_total") == samples(address, "table_store_requests_total") == {}


def test_an_erasure_commits_the_spooled_events_first(serve, kafka, db, eventually):
    node = serve()
    kafka.send("shop.a", [db.change("a", key, 1) for key in range(3)], 0)
    trigger = {"interval": "1h", "max_interval": "2h", "max_events": 2}
    node.run("pipeline", "create", "-f", pipeline(node, kafka.source(), trigger=trigger))
    eventually(lambda: rows(node, "a") == db.rows("a")[:2])
    receipt = node.json("erase", "a", "--key", 2)
    assert (receipt["rows_deleted"], receipt["warnings"]) == (1, [])
    assert rows(node, "a") == db.rows("a")[:2]
