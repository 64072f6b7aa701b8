"""A cluster with tiny key ranges, and streams of changes whose result is known without Tidegate."""

import collections
import hashlib
import itertools
import json
import random
import re
import uuid

import tidegate
from readers import open_duckdb
from recovery_support import Log

WORKERS = 3
RANGES = "tidegate.ranges"
REPAIR = re.compile(r"(?:compaction failed|panicked|index is rebuilt).*")
WHOLE_FILES = "lack rows"
# The key with each number. Numbers are given in the order of insertion.
KEYS = {
    "ascending": lambda number: {"id": number - 50},
    "uuid": lambda number: {"id": str(uuid.UUID(bytes=hashlib.sha256(b"%d" % number).digest()[:16]))},
    # A zero byte makes the order of the index differ from that of the rows.
    "composite": lambda number: {"tenant": ["", "a", "a\0", "é", "b"][number % 5], "id": number // 5},
    # Half of the keys share a prefix that is longer than a boundary.
    "skewed": lambda number: {"id": "5" * 70 * (number % 2) + str(number**3)},
}


class RangeCluster:
    """A coordinator and workers. By default, even the smallest batches go to the workers."""

    def __init__(self, start_cluster, eventually, directory, bytes_per_worker="2KiB", node_timeout="10s", log=None):
        env = {
            "TIDEGATE_CLUSTER_KEYS_PER_RANGE": "8",
            "TIDEGATE_CLUSTER_BYTES_PER_WORKER": bytes_per_worker,
            "TIDEGATE_CLUSTER_NODE_TIMEOUT": node_timeout,
            "TIDEGATE_SOURCES_DIRECTORIES": str(directory),
        }
        env |= {"TIDEGATE_LOG": log} if log else {}
        self.eventually = eventually
        self.may_read_whole_files = False
        self.cluster = start_cluster(voters=1, roles={0: "meta,coordinator"}, env=env)
        self.workers = [self.cluster.start_worker(f"worker{number}", wait=False) for number in range(WORKERS)]
        self.cluster.wait(workers=WORKERS)
        self.node = self.cluster.nodes[0]
        self.client = tidegate.connect(self.node.endpoint)

    def ranges(self):
        return self.client.describe("t").key_ranges

    def owners(self):
        return {part.owner_endpoint for part in self.ranges()}

    def wait_for_ranges(self, count=WORKERS):
        self.eventually(lambda: self.assert_no_repairs() or len(self.ranges()) >= count)

    def apply(self, events):
        batch_id = str(uuid.uuid4())
        return self.client.apply("t", self.node.write(f"{batch_id}.jsonl", events), batch_id)

    def load(self, stream):
        # Samples can miss the keys with a zero byte. An index build detects that, and reads whole files.
        self.may_read_whole_files = stream.key_of is KEYS["composite"]
        self.client.create_table(stream.spec)
        self.apply(stream.batch(inserts=120, changes=0))
        self.wait_for_ranges()

    def follow(self, stream, batches):
        for _ in range(batches):
            before = stream.rows().total()
            result = self.apply(stream.batch())
            assert result.inserted - result.deleted == stream.rows().total() - before

    def check(self, stream):
        stream.check(self.node)
        self.assert_no_repairs()

    def assert_no_repairs(self):
        """Retries and rebuilds would hide a bug."""
        for node in [self.node, *self.workers]:
            log = node.log.read_text()
            assert not REPAIR.findall(log)
            assert self.may_read_whole_files or WHOLE_FILES not in log


class Stream:
    """Upserts and deletes for the table `t`. No events tie, and some arrive a batch late."""

    def __init__(self, keys="ascending", **fields):
        self.key_of = KEYS[keys]
        self.dice = random.Random(keys)
        self.sequences = itertools.count(1)
        self.keys = 0
        self.sent = []
        self.delayed = []
        self.has_history = fields.get("stored_as_scd_type") == 2
        self.columns = [*self.key_of(0), "part", "v", *["__START_AT", "__END_AT"] * self.has_history]
        example = self.event(0, "U")
        schema = [{"name": name, "type": "long" if isinstance(example[name], int) else "string"} for name in example]
        self.spec = {"name": "t", "schema": schema, "keys": list(self.key_of(0)), "sequence_by": "seq"}
        self.spec |= {"apply_as_deletes": "op = 'D'"} | fields

    def event(self, number, op):
        seq = next(self.sequences)
        return self.key_of(number) | {"seq": seq, "op": op, "part": seq % 3, "v": f"v{seq}"}

    def batch(self, inserts=30, changes=50):
        events = [self.event(self.dice.randrange(self.keys), self.dice.choice("UUUD")) for _ in range(changes)]
        if self.spec.get("ignore_null_updates"):
            for event in events[::2]:
                event["v"] = None
        late, self.delayed = self.delayed, events[: changes // 5]
        events = events[changes // 5 :] + late + [self.event(self.keys + number, "U") for number in range(inserts)]
        self.keys += inserts
        self.sent += events
        return events

    def truncate(self):
        self.sent.append(self.event(0, "T"))
        return self.sent[-1]

    def rows(self):
        current = {}
        history = []
        for event in sorted(self.sent, key=lambda event: event["seq"]):
            key = tuple(event[name] for name in self.spec["keys"])
            previous = current.pop(key, {})
            previous["__END_AT"] = event["seq"]
            if event["op"] == "T":
                current.clear()
            elif event["op"] == "U":
                current[key] = event | {"v": event["v"] or previous.get("v"), "__START_AT": event["seq"]}
                history.append(current[key])
        rows = history if self.has_history else current.values()
        return collections.Counter(tuple(map(row.get, self.columns)) for row in rows)

    def check(self, cli):
        assert read_with_duckdb(cli, self.columns) == self.rows()
        cli.run("verify", "t", "--index")


def read_with_duckdb(cli, columns, where="true"):
    with open_duckdb(("delta",)) as reader:
        query = f"SELECT {', '.join(columns)} FROM delta_scan(?) WHERE {where}"
        return collections.Counter(reader.execute(query, [cli.location("t")]).fetchall())


def stored_boundaries(cli, version=None):
    domains = [action.get("domainMetadata", {}) for action in Log(cli).actions(version)]
    stored = [domain for domain in domains if domain.get("domain") == RANGES]
    return json.loads(stored[-1]["configuration"])["boundaries"] if stored and not stored[-1]["removed"] else []
