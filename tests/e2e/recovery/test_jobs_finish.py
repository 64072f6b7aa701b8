"""An accepted job finishes beside other writers, and while workers are away or broken."""

import itertools
import resource
import signal
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import tidegate
from recovery_support import spec, stop, up, values

ROWS = 20_000
METADATA = "meta,coordinator"


def settings(cli, **more):
    """Small inputs make many tasks."""
    return {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd), "TIDEGATE_CLUSTER_BYTES_PER_WORKER": "64KiB"} | more


def load(cli, name, seq=1, rows=ROWS):
    return cli.write(f"{name}.jsonl", [up(key, seq, f"{name} {key:040}") for key in range(rows)]).as_uri()


def loaded(name, rows=ROWS):
    return {key: f"{name} {key:040}" for key in range(rows)}


def submit(node, url, batch_id):
    return node.json("apply", "t", url, "--batch-id", batch_id, "--no-wait")["job_id"]


def test_long_jobs_finish_at_every_node_beside_a_stream(start_cluster, cli):
    nodes = start_cluster(env=settings(cli)).nodes
    nodes[0].create(spec())
    is_done = threading.Event()

    def stream():
        client = tidegate.connect(nodes[0].endpoint)
        for number in itertools.count(1):
            client.apply("t", [up(-number, 1, "stream")])
            if is_done.wait(0.05):
                return number

    with ThreadPoolExecutor() as threads:
        streaming = threads.submit(stream)
        try:
            nodes[1].run("job", "wait", submit(nodes[1], load(cli, "backfill"), "backfill"))
            erasure = nodes[2].json("erase", "t", "--key", 1, "--no-wait")["job_id"]
            nodes[2].run("job", "wait", erasure)
        finally:
            is_done.set()
    expected = loaded("backfill") | {-number: "stream" for number in range(1, streaming.result() + 1)}
    del expected[1]
    assert values(nodes[1]) == expected
    assert [job["takeovers"] for job in nodes[0].json("job", "list")] == [0, 0]


def test_jobs_wait_for_a_first_worker(start_cluster, cli, free_port, eventually):
    http = f"127.0.0.1:{free_port()}"
    cluster = start_cluster(voters=1, roles={0: METADATA}, env=settings(cli, TIDEGATE_HTTP_LISTEN=http))
    del cluster.env["TIDEGATE_HTTP_LISTEN"]
    node = cluster.nodes[0]
    node.create(spec())
    first_url, second_url = load(cli, "first", rows=2_000), load(cli, "second", seq=2, rows=1_000)

    error = node.fails("apply", "t", first_url, "--batch-id", "first", code=4)
    assert "error[UNAVAILABLE]: the cluster has no worker" in error and "tidegate job wait" in error
    [first] = node.json("job", "list")
    assert first["state"] == "queued" and "the cluster has no worker" in first["waiting_for"]
    assert submit(node, first_url, "first") == first["job_id"]
    shown = node.json("job", "show", first["job_id"])
    assert shown["deadline"] > shown["submitted_at"]
    [retry] = shown["activity"]["retries"]
    assert (retry["node"], retry["code"]) == (node.endpoint, "UNAVAILABLE")
    second = submit(node, second_url, "second")
    assert node.json("job", "show", second)["waiting_for"] == f"the earlier job {first['job_id']}"

    metrics = urllib.request.urlopen(f"http://{http}/metrics").read().decode().splitlines()
    samples = {name: float(value) for name, _, value in (line.rpartition(" ") for line in metrics if line[0] != "#")}
    assert samples['tidegate_jobs_waiting{reason="outage"}'] == samples['tidegate_jobs_waiting{reason="job"}'] == 1
    assert samples["tidegate_workers_wanted"] == -(-(cli.cwd / "first.jsonl").stat().st_size // 2**16)

    # The table is not held meanwhile.
    node.run("table", "alter", "t", "--add-column", "n", "long")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(node.run, "batch", "wait", "t", "second")
        cluster.start_worker("worker")
        waiting.result()
    assert values(node) == loaded("first", 2_000) | loaded("second", 1_000)


def test_a_job_fails_at_its_deadline(start_cluster, cli):
    cluster = start_cluster(voters=1, roles={0: METADATA}, env=settings(cli, TIDEGATE_CLUSTER_JOB_WAIT_TIMEOUT="1s"))
    node = cluster.nodes[0]
    node.create(spec())
    error = node.fails("job", "wait", submit(node, load(cli, "rows", rows=10), "rows"), code=4)
    assert "the cluster has no worker" in error and "cluster.job_wait_timeout" in error


def test_a_job_continues_when_all_its_workers_return(start_cluster, cli, eventually):
    cluster = start_cluster(voters=1, roles={0: METADATA}, env=settings(cli))
    workers = [cluster.start_worker(name) for name in "ab"]
    cluster.wait(workers=2)
    node = cluster.nodes[0]
    node.create(spec())
    url = load(cli, "rows")
    for worker in workers:
        worker.process.send_signal(signal.SIGSTOP)
    job = submit(node, url, "rows")
    eventually(lambda: "outage" in (node.json("job", "show", job)["waiting_for"] or ""))
    for worker in workers:
        worker.process.send_signal(signal.SIGCONT)
    node.run("job", "wait", job)
    assert values(node) == loaded("rows")


def test_a_worker_that_cannot_write_is_left_out_and_shown(start_cluster, cli, eventually):
    cluster = start_cluster(voters=1, roles={0: METADATA}, env=settings(cli))
    # The signal would end the process. Ignored, it leaves a write that fails, as on a full disk.
    ignoring = cli.write("ignoring", f'#!/bin/sh\ntrap "" XFSZ\nexec "{cli.binary}" "$@" 2> /dev/null\n')
    ignoring.chmod(0o755)
    cluster.start_worker("healthy")
    binary, cli.binary = cli.binary, str(ignoring)
    broken = cluster.start_worker("broken")
    cli.binary = binary
    cluster.wait(workers=2)
    resource.prlimit(broken.process.pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
    node = cluster.nodes[0]
    node.create(spec())

    node.run("apply", "t", load(cli, "rows"))
    assert values(node) == loaded("rows")

    def faults():
        return {member["endpoint"]: member["fault"] for member in cluster.status()["nodes"] if member["fault"]}

    [(endpoint, fault)] = eventually(faults).items()
    assert endpoint == broken.endpoint and fault.startswith(f"IO: worker {endpoint}: ")
    assert fault in node.run("cluster", "status").stdout
    stop(broken)
    eventually(lambda: not faults())


def test_a_drained_node_finishes_its_running_job_and_hands_over_the_rest(start_cluster, cli, eventually):
    cluster = start_cluster(roles=dict.fromkeys(range(3), METADATA), env=settings(cli))
    cluster.start_worker("worker")
    cluster.wait(workers=1)
    node = cluster.nodes[1]
    node_id = cluster.status(1)["node_id"]
    node.create(spec())
    with open(cli.cwd / "endless.jsonl", "wb") as sparse:
        sparse.truncate(100 * 2**30)
    running = submit(node, (cli.cwd / "endless.jsonl").as_uri(), "endless")
    queued = submit(node, load(cli, "rows", rows=10), "rows")
    activity = eventually(lambda: (shown := node.json("job", "show", running)["activity"])["workers"] and shown)
    assert activity["phase"] == "hash" and activity["finished_tasks"] < activity["tasks"]

    assert "TIMED_OUT" in node.fails("cluster", "drain", node_id, "--wait", "--timeout", "2s", code=3)
    assert node.json("job", "show", running)["node_id"] == node_id
    node.run("job", "cancel", running)
    node.run("cluster", "drain", node_id, "--wait")
    finished = node.json("job", "wait", queued)
    assert finished["node_id"] != node_id and finished["takeovers"] == 0


def test_the_id_of_a_submission_that_joins_a_job_resolves(serve, cli):
    node = serve(env={"TIDEGATE_EXPORTS_DIRECTORIES": str(cli.cwd)})
    node.create(spec())
    # An export to a path below a file waits for the end of that outage.
    blocker = cli.write("blocked", "")
    url = (blocker / "t").as_uri()
    monday, tuesday = (node.json("export", "t", url, "--no-wait", "--job-id", day) for day in ("mon", "tue"))
    assert monday["job_id"] == tuesday["job_id"] == "mon"
    node.run("table", "alter", "t", "--add-column", "n", "long")
    assert node.json("export", "t", url, "--no-wait", "--job-id", "wed")["job_id"] == "wed"
    blocker.unlink()
    assert [node.json("job", "wait", day)["result"]["version"] for day in ("mon", "tue", "wed")] == [0, 0, 1]
