"""A node's request reaches the store only after another node has finished its work."""

import io
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import tidegate
from erasure_rig import files_below, holders, objects_of

ANN = "zq-ann-4711"
LAKE = "s3://lake/root"


class HeldRequest:
    """Holds the first PUT or DELETE that has `path` until the `with` block ends, and waits for its response."""

    def __init__(self, aws, method, path):
        self.method, self.path, self.first = method, path, threading.Lock()
        self.has_arrived, self.is_released, self.is_answered = (threading.Event() for _ in range(3))
        aws.intercept = self.intercept

    def intercept(self, request, forward):
        body = request.environ["wsgi.input"].read(request.content_length or 0)
        request.environ["wsgi.input"] = io.BytesIO(body)
        # A bulk delete has its paths in the body.
        method, paths = ("DELETE", body.decode()) if "delete" in request.args else (request.method, request.path)
        if not (method == self.method and self.path in paths and self.first.acquire(blocking=False)):
            return forward()
        self.body = body
        self.has_arrived.set()
        self.is_released.wait()
        self.response = forward()
        self.is_answered.set()
        return self.response

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        self.is_released.set()
        assert error or self.is_answered.wait(60)


def test_a_late_commit_file_does_not_bring_back_an_erased_value(aws, start_cluster, eventually):
    late, other, _ = start_cluster(lake=LAKE).nodes
    schema = [{"name": "id", "type": "string"}, {"name": "seq", "type": "long"}]
    late.create({"name": "people", "schema": schema, "keys": ["id"], "sequence_by": "seq"})
    ann, bob = {"id": ANN, "seq": 1}, {"id": "bob", "seq": 1}
    with ThreadPoolExecutor() as threads, HeldRequest(aws, "PUT", f"/people/_delta_log/{1:020}.json") as held:
        # Unlike an INSERT, a small batch takes no turn for which the erasure would wait.
        batch = threads.submit(late.apply, "people", [ann, bob])
        assert held.has_arrived.wait(60) and ANN.encode() in held.body
        assert other.json("erase", "people", "--key", ANN)["rows_deleted"] == 1
        assert holders([ANN], objects_of(aws.bucket)) == []
    assert held.response.status_code == 200
    assert batch.result()["version"] == 1
    assert late.rows("people") == other.rows("people") == [bob]
    eventually(lambda: holders([ANN], objects_of(aws.bucket)) == [], 20)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_a_former_owner_of_a_job_does_not_undo_a_later_request(aws, start_cluster, eventually, method):
    late, other, _ = start_cluster(lake=LAKE).nodes
    script = f"""
        CREATE TABLE people (id INT PRIMARY KEY, name STRING);
        INSERT INTO people VALUES (1, '{ANN}'), (2, 'bob');
        CREATE TABLE copy AS SELECT * FROM people"""
    late.run("sql", script)
    erase = ["erase", "people", "--where", f"name = '{ANN}'"]
    with HeldRequest(aws, method, "/.erased/people/requests/") as held:
        # Only a cascade deletes its request.
        job = late.json(*erase, "--cascade" if method == "DELETE" else "--allow-remains", "--no-wait")["job_id"]
        assert held.has_arrived.wait(60)
        late.process.send_signal(signal.SIGSTOP)
        with tidegate.connect(other.endpoint) as client:
            eventually(lambda: client.job(job).takeovers)
        # Each erasure would wait for a paused node to clean its disk.
        late.process.send_signal(signal.SIGCONT)
        other.run("job", "wait", job)
        other.run("sql", f"INSERT INTO people VALUES (3, '{ANN}'); INSERT INTO copy SELECT * FROM people WHERE id = 3")
        assert other.json(*erase, "--allow-remains")["rows_deleted"] == 1
    other.run(*erase, "--cascade")
    assert other.json("read", "copy") == [{"id": 2, "name": "bob"}]
    assert holders([ANN], objects_of(aws.bucket)) == []


@pytest.mark.core
def test_a_vacuum_deletes_the_late_log_files_of_a_node_that_has_crashed(cli):
    cli.run("sql", f"CREATE TABLE t (id STRING PRIMARY KEY); INSERT INTO t VALUES ('{ANN}'), ('bob'), ('cy')")
    # An erasure writes a checkpoint.
    cli.run("erase", "t", "--key", "cy")
    lake = cli.cwd / "data/lake"
    late_files = {path: path.read_bytes() for path in lake.glob("t/_delta_log/*") if path.is_file()}
    cli.run("erase", "t", "--key", ANN)
    for path, content in late_files.items():
        path.write_bytes(content)
    assert "checkpoint" in str(holders([ANN], files_below(lake)))
    cli.run("vacuum", "t")
    assert holders([ANN], files_below(lake)) == []
    cli.run("verify", "t", "--erased")
    assert cli.rows("t") == [{"id": "bob"}]
