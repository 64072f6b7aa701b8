"""A small keyed table, and a writer that commits to its Delta log as another engine would."""

import json
import re
import shlex
from pathlib import Path

COLUMNS = {"id": "long", "seq": "long", "op": "string", "v": "string"}


def spec(name="t", **fields):
    return {
        "name": name,
        "keys": ["id"],
        "sequence_by": "seq",
        "apply_as_deletes": "op = 'D'",
        "schema": [{"name": column, "type": kind} for column, kind in COLUMNS.items()],
    } | fields


def up(key, seq, value):
    return {"id": key, "seq": seq, "op": "U", "v": value}


def delete(key, seq):
    return {"id": key, "seq": seq, "op": "D"}


def values(cli, table="t"):
    return {row["id"]: row["v"] for row in cli.rows(table)}


def hinted(stderr):
    """The commands that an error's hint names, as argument lists."""
    return [shlex.split(command) for command in re.findall(r"`tidegate ([^`]+)`", stderr)]


def stop(*nodes):
    for node in nodes:
        node.process.kill()
        node.process.wait()


class Log:
    def __init__(self, cli, table="t"):
        self.root = Path(cli.location(table))

    def path(self, version):
        return self.root / "_delta_log" / f"{version:020}.json"

    def head(self):
        return max(int(path.stem) for path in self.root.glob("_delta_log/*.json"))

    def actions(self, last=None):
        versions = range((self.head() if last is None else last) + 1)
        return [json.loads(line) for version in versions for line in self.path(version).read_text().splitlines()]

    def latest(self, kind, last=None):
        return [action[kind] for action in self.actions(last) if kind in action][-1]

    def files(self, last=None):
        live = {}
        for action in self.actions(last):
            if "remove" in action:
                live.pop(action["remove"]["path"])
            elif "add" in action:
                live[action["add"]["path"]] = action["add"]
        return list(live.values())

    def commit(self, operation, *actions, **parameters):
        time = self.latest("commitInfo")["inCommitTimestamp"] + 1
        info = {"inCommitTimestamp": time, "timestamp": time, "operation": operation, "operationParameters": parameters}
        self.path(self.head() + 1).write_text("".join(json.dumps(a) + "\n" for a in [{"commitInfo": info}, *actions]))

    def definition(self, last=None):
        """Metadata and protocol with the same meaning, but other text and order."""
        metadata, protocol = self.latest("metaData", last), self.latest("protocol")
        metadata["schemaString"] = json.dumps(json.loads(metadata["schemaString"]), indent=1)
        protocol["writerFeatures"].reverse()
        return metadata, protocol
