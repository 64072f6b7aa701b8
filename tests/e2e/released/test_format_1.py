"""The data of release 0.1.0, with storage format 1, still opens.

`data.tar.xz` holds a data directory and a stopped three-node cluster. `answers.json.xz` holds what the released
binary returned on them. Never regenerate either file. Results may gain fields; rows may not.
"""

import json
import lzma
import shutil
import tarfile
from pathlib import Path

import deltalake
import grpc
import pyarrow
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

FIXTURE = Path(__file__).parent / "format-1"
STORED = json.loads(lzma.decompress((FIXTURE / "answers.json.xz").read_bytes()))
PLAN, ANSWERS = STORED["plan"], STORED["answers"]
# The stored Raft membership fixes the ports.
PORTS = [17431, 17432, 17433]


@pytest.fixture
def released(cli):
    with tarfile.open(FIXTURE / "data.tar.xz") as archive:
        archive.extractall(cli.cwd)
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / "local")
    return cli


def assert_contains(expected, found, where):
    if isinstance(expected, dict):
        for name, value in expected.items():
            # This release stored the default as if it had been chosen.
            if (name, value) == ("on_unrepresentable", "null"):
                assert name not in found, where
                continue
            assert name in found, f"{where}: {name} is missing"
            assert_contains(value, found[name], f"{where}: {name}")
    elif isinstance(expected, list):
        assert len(found) == len(expected), where
        for pair in zip(expected, found, strict=True):
            assert_contains(*pair, where)
    else:
        assert found == expected, where


def check(name, found):
    assert_contains(ANSWERS[name], found, name)


def rows(cli, *args, without=()):
    parsed = [json.loads(line, parse_float=str) for line in cli.run(*args, "-o", "jsonl").stdout.splitlines()]
    return sorted(json.dumps({k: v for k, v in row.items() if k not in without}) for row in parsed)


def failure(cli, *args):
    done = cli.run("-q", *args, code=None)
    return f"exit {done.returncode} {done.stderr.partition(':')[0]}"


def observe(cli, place, table):
    """Reads every stored version, then continues writing."""
    head, commit_columns = PLAN[place][table], ("_commit_version", "_commit_timestamp")

    def feed(*args, **options):
        command = ("changes", table, *args)
        return failure(cli, *command) if table == "no_feed" else rows(cli, *command, **options)

    def apply(name, *args):
        return cli.apply(table, f"in/{table}/{name}.jsonl", *args)

    for version in range(head + 1):
        yield f"version {version}", rows(cli, "read", table, "--version", version)
    yield "feed", feed("--from", 0, "--to", head)
    yield "history", [line for line in cli.json("table", "history", table) if line["version"] <= head]
    yield "description", cli.json("table", "describe", table)
    yield "rejects", rows(cli, "rejects", table)
    cli.run("verify", table, "--index")
    yield "old id again", apply(1, "--batch-id", "b1")
    yield "old content again", apply(2)
    yield "old sequence number again", apply(3, "--sequence", "source:2:3")
    yield "old id, other content", failure(cli, "apply", table, f"in/{table}/new.jsonl", "--batch-id", "b1")
    yield "old producer", failure(cli, "apply", table, f"in/{table}/new.jsonl", "--sequence", "source:1:9")
    for name in (1, "late", "new"):
        result = apply(name, "--batch-id", f"later-{name}")
        yield f"apply {name}", result
        yield f"rows after {name}", rows(cli, "read", table)
        yield f"feed of {name}", feed("--from", result["version"], without=commit_columns)
    if place == "local" and table != "no_feed":
        yield "stream position", feed("--stream", "--position", "reader", without=commit_columns)
    query = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(cli.location(table)))
    found = pyarrow.table(query.execute("SELECT * FROM t").read_all()).to_pylist()
    yield "deltalake", sorted(json.dumps(row, default=str, sort_keys=True) for row in found)
    for command in (["optimize", "--full"], ["vacuum"], ["verify", "--index"]):
        cli.run(*command, table)
    yield "rows after upkeep", rows(cli, "read", table)
    yield "old feed after upkeep", feed("--from", 0, "--to", head)


def proto_fields(service):
    with grpc.insecure_channel(f"127.0.0.1:{PORTS[0]}") as channel:
        pool, file = (
            descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel)),
            descriptor_pb2.FileDescriptorProto(),
        )
        pool.FindServiceByName(f"tidegate.v1.{service}Service").file.CopyToProto(file)
    found = {
        f"{s.name}.{m.name}": f"{m.input_type} {m.client_streaming} {m.output_type} {m.server_streaming}"
        for s in file.service
        for m in s.method
    }

    def walk(prefix, messages, enums):
        found.update({f"{prefix}{e.name}.{v.name}": v.number for e in enums for v in e.value})
        for m in messages:
            found[prefix + m.name] = "message"
            for f in m.field:
                oneof = m.oneof_decl[f.oneof_index].name if f.HasField("oneof_index") else ""
                found[f"{prefix}{m.name}.{f.name}"] = (
                    f"{f.number} {f.Label.Name(f.label)} {f.type_name or f.Type.Name(f.type)} {oneof}"
                )
            walk(f"{prefix}{m.name}.", m.nested_type, m.enum_type)

    walk("", file.message_type, file.enum_type)
    return found


CORE_TABLES = ["scd1", "debezium", "partitioned", "append"]


@pytest.mark.parametrize(
    "table", [pytest.param(name, marks=pytest.mark.core) if name in CORE_TABLES else name for name in PLAN["local"]]
)
def test_table_opens_and_continues(released, table):
    assert released.json("upgrade", "--check") == {"findings": []}
    for name, found in observe(released, "local", table):
        check(f"local {table}: {name}", found)


def test_tables_can_be_adopted(released):
    shutil.copytree(released.cwd / "local/lake", released.cwd / "adopted/lake")
    released.env["TIDEGATE_LOCAL"] = str(released.cwd / "adopted")
    for table in PLAN["local"]:
        released.run("table", "adopt", f"adopted/lake/{table}")
        version = released.apply(table, f"in/{table}/1.jsonl", "--batch-id", "b1")["version"]
        for name in ("late", "new"):
            released.apply(table, f"in/{table}/{name}.jsonl")
        check(f"adopted {table}", {"old_version": version, "rows": rows(released, "read", table)})


def test_cluster_starts_and_continues(released, serve, eventually):
    for n, port in enumerate(PORTS):
        options = ["--config", f"cluster/node{n}.json", "--lake", released.cwd / "cluster/lake"]
        node = serve(*options, data=f"cluster/node{n}", port=port, wait=False)
    node.env["TIDEGATE_ENDPOINT"] = ",".join(f"http://127.0.0.1:{port}" for port in PORTS)

    def complete():
        status = json.loads(node.run("cluster", "status", "-o", "json", code=None).stdout or '{"nodes": []}')
        return (
            sum(n["state"] == "live" and {"voter", "worker"} <= set(n["roles"]) for n in status["nodes"]) == 3
            and status
        )

    status = eventually(complete)
    eventually(lambda: node.json("cluster", "status")["protocol"] == 12)
    eventually(lambda: node.run("cluster", "upgrade", code=None).returncode == 0)
    assert node.json("cluster", "status")["protocol"] == 13
    check("cluster: id", status["cluster_id"])
    check("cluster: members", sorted(n["node_id"] for n in status["nodes"]))
    for service in ("Table", "Batch", "Cluster", "Maintenance"):
        check(f"proto: {service}", proto_fields(service))
    for table in PLAN["cluster"]:
        for name, found in observe(node, "cluster", table):
            check(f"cluster {table}: {name}", found)
