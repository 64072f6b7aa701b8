"""A client that knows only what reflection tells does the whole flow on running nodes.

    reflect.py HOST:PORT[,HOST:PORT...] DIRECTORY [HOST:PORT]

The nodes belong together, and each call goes to the next of them; DIRECTORY lies below a directory of their
sources. Creates a table, submits a batch, watches it, reads rows and changes, submits the same again, and other
content under the same id, and drops the table. The last address is of a node that only works: it says which one
takes a batch. Fails when an answer is not what a scheduler would expect.
"""

import itertools
import json
import pathlib
import re
import sys
import time

import grpc
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

SPEC = """
name: reflected
keys: [id]
sequence_by: seq
change_data_feed: true
schema:
  - {name: id, type: long}
  - {name: seq, type: long}
  - {name: city, type: string}
"""

EVENTS = [
    {"id": 1, "seq": 1, "city": "Pune"},
    {"id": 2, "seq": 1, "city": "Delhi"},
    {"id": 1, "seq": 2, "city": "Mumbai"},
]


class Service:
    """The calls of one service, as its descriptor says them."""

    def __init__(self, channel, pool, name):
        self.channel, self.service = channel, pool.FindServiceByName(name)

    def call(self, method, **fields):
        """The answer; a list of answers where the method streams them."""
        found = self.service.methods_by_name[method]
        request = message_factory.GetMessageClass(found.input_type)(**fields)
        answer = message_factory.GetMessageClass(found.output_type)
        path = f"/{self.service.full_name}/{method}"
        kind = self.channel.unary_stream if found.server_streaming else self.channel.unary_unary
        stub = kind(path, request_serializer=type(request).SerializeToString, response_deserializer=answer.FromString)
        called = stub(request, timeout=60)
        return list(called) if found.server_streaming else called


def state(batch):
    """The word of a batch's state."""
    return batch.DESCRIPTOR.fields_by_name["state"].enum_type.values_by_number[batch.state].name


def expect(what, found, wanted):
    if found != wanted:
        raise SystemExit(f"{what}: {found!r} instead of {wanted!r}")


def write(directory, name, events):
    path = directory / name
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    return [{"url": path.resolve().as_uri()}]


def told(message):
    """What a message says: messages of two nodes have types of their own. A replay has no job."""
    return {name: value for name, value in json_format.MessageToDict(message).items() if name != "jobId"}


class Node:
    """A node, by its services."""

    def __init__(self, address):
        channel = grpc.insecure_channel(address)
        database = ProtoReflectionDescriptorDatabase(channel)
        pool = descriptor_pool.DescriptorPool(database)
        expect("an internal service", [name for name in database.get_services() if "internal" in name], [])
        self.tables, self.batches, self.cluster = (
            Service(channel, pool, f"tidegate.v1.{name}Service") for name in ("Table", "Batch", "Cluster")
        )
        self.health = Service(channel, pool, "grpc.health.v1.Health")


def wait_until_serving(node):
    """A node that just became a voter looks around before it serves."""
    for _ in range(600):
        if node.health.call("Check", service="tidegate.v1.BatchService").status == 1:
            return
        time.sleep(0.1)
    raise SystemExit("a node never serves")


def check_health(nodes):
    for node in nodes:
        wait_until_serving(node)
        status = node.cluster.call("GetClusterStatus")
        voters = [one for one in status.nodes if "voter" in one.roles]
        expect("the voters", len(voters), len(nodes))


def check_batches(nodes, turns, sources):
    """Submits, watches, gets; again; and other content."""
    names = {"table": "reflected", "batch_id": "run-1"}
    first = next(turns)
    taken = first.batches.call("SubmitBatch", sources=sources, **names).batch
    expect("the batch's id", taken.batch_id, "run-1")
    watched = first.batches.call("WatchBatch", **names)
    expect("the last state", state(watched[-1].batch), "BATCH_STATE_SUCCEEDED")
    result = watched[-1].batch.result
    expect("the counts", (result.version, result.events, result.inserted), (1, 3, 2))
    for node in nodes:
        again = node.batches.call("SubmitBatch", sources=sources, wait=True, **names).batch
        expect("the answer to a retry", told(again.result), told(result) | {"repeated": True})
        again.result.repeated = False
        by_name = node.batches.call("GetBatch", **names).batch
        expect("the batch by name", told(by_name), told(again))
        watched = node.batches.call("WatchBatch", **names)
        expect("the batch that is watched late", [told(one.batch) for one in watched], [told(again)])
        listed = node.batches.call("ListBatches", table="reflected").batches
        expect("the list", [batch.batch_id for batch in listed], ["run-1"])
    return names


def refusal(what, batches, names, sources):
    """The status and the details with which a batch is refused."""
    try:
        batches.call("SubmitBatch", sources=sources, wait=True, **names)
    except grpc.RpcError as error:
        return error.code(), dict(error.trailing_metadata())["grpc-status-details-bin"]
    raise SystemExit(f"{what} was taken")


def check_mismatch(nodes, names, sources):
    for node in nodes:
        code, details = refusal("other content under the same id", node.batches, names, sources)
        expect("the status", code, grpc.StatusCode.FAILED_PRECONDITION)
        expect("the reason in the details", b"BATCH_CONTENT_MISMATCH" in details, True)


def check_reads(tables):
    answers = tables.call("ReadTable", table="reflected", order=True, columns=["id", "city"])
    rows = [json.loads(row) for answer in answers for row in answer.rows]
    expect("the rows", rows, [{"id": 1, "city": "Mumbai"}, {"id": 2, "city": "Delhi"}])
    answers = tables.call("ReadTable", table="reflected", version=0)
    expect("the rows at first", [row for answer in answers for row in answer.rows], [])
    answers = tables.call("ReadChanges", table="reflected", from_version=1)
    changes = [json.loads(change) for answer in answers for change in answer.changes]
    expect("the changes", sorted(change["_change_type"] for change in changes), ["insert", "insert"])
    described = tables.call("DescribeTable", table="reflected").table
    expect("the description", (described.version, described.rows_count), (1, 2))
    answers = tables.call("ReadRejects", table="reflected")
    expect("the rejects", [reject for answer in answers for reject in answer.rejects], [])
    history = tables.call("ListTableHistory", table="reflected").versions
    expect("the history", [(one.version, one.batch_id) for one in history], [(1, "run-1"), (0, "")])


def check_worker(worker, nodes, names, sources):
    """A node that takes no batches names one that does."""
    code, details = refusal("a batch at a worker", worker.batches, names, sources)
    expect("the status of a worker", code, grpc.StatusCode.UNAVAILABLE)
    named = re.search(rb"http://([0-9.:]+)", details)
    expect("the node that takes it", named is not None and named[1].decode() in nodes, True)


def check_drop(nodes, turns):
    next(turns).tables.call("DropTable", table="reflected")
    for node in nodes:
        tables = node.tables.call("ListTables").tables
        expect("the tables at the end", [table.name for table in tables], [])


def main(addresses, directory, worker=None):
    directory, addresses = pathlib.Path(directory), addresses.split(",")
    nodes = [Node(address) for address in addresses]
    turns = itertools.cycle(nodes)
    check_health(nodes)
    expect("the new table", next(turns).tables.call("CreateTable", spec=SPEC).version, 0)
    sources = write(directory, "events.jsonl", EVENTS)
    names = check_batches(nodes, turns, sources)
    check_mismatch(nodes, names, write(directory, "other.jsonl", EVENTS[:1]))
    for node in nodes:
        check_reads(node.tables)
    if worker:
        check_worker(Node(worker), addresses, names, sources)
    check_drop(nodes, turns)


if __name__ == "__main__":
    main(*sys.argv[1:])
