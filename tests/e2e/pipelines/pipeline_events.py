"""Debezium events, with the tables that they must produce."""

import json
import random
from collections import defaultdict


class Database:
    """Emits `(key, value)` records for changes, and keeps the expected rows."""

    def __init__(self):
        self.lsn = 100
        self.tables = defaultdict(dict)
        self.random = random.Random(1)

    def change(self, table, key, value, schema="public"):
        """Writes a row, or deletes it if `value` is None."""
        self.lsn += 8
        rows = self.tables[table]
        op = "d" if value is None else "u" if key in rows else "c"
        rows[key] = value
        source = {"connector": "postgresql", "ts_ms": self.lsn, "db": "shop", "schema": schema, "table": table}
        return {"id": key}, {
            "before": {"id": key} if op == "d" else None,
            "after": None if op == "d" else {"id": key, "v": value},
            "source": source | {"lsn": self.lsn},
            "op": op,
        }

    def workload(self, tables, count):
        """An insert into each table, then random changes."""
        pick = self.random
        records = [self.change(table, 0, self.lsn) for table in tables]
        for _ in range(count):
            value = None if pick.random() < 0.2 else self.lsn
            records.append(self.change(pick.choice(tables), pick.randrange(1, 20), value))
        return records

    def rows(self, table):
        return [{"id": key, "v": value} for key, value in sorted(self.tables[table].items()) if value is not None]


def dump(records):
    return [{"key": key, "value": value} for key, value in records]


def pipeline(cli, source, tables=({},), name="p", **fields):
    """Writes a pipeline file and returns its path."""
    spec = {"name": name, "source": source, "trigger": {"interval": "100ms"}, "tables": list(tables)} | fields
    return cli.write(f"{name}.yaml", json.dumps(spec))


def by_table(lines):
    return {line["table"]: line for line in lines}


def once(cli, file, **options):
    return by_table(cli.json("pipeline", "run", "-f", file, "--once", **options))


def status(cli, name="p"):
    done = cli.run("pipeline", "status", name, "-o", "json", code=None)
    return json.loads(done.stdout) if done.returncode == 0 else {"state": None, "tables": []}


def rows(cli, table):
    """The rows of a table, or None while it cannot be read."""
    done = cli.run("read", table, "--order", "-o", "json", code=None)
    return json.loads(done.stdout) if done.returncode == 0 else None


def events_applied(cli, table):
    """The events in all batches of a table. Merging is idempotent, so only this count reveals a repeat."""
    return sum(events_in(path.read_text()) for path in (cli.cwd / cli.location(table) / "_delta_log").glob("*.json"))


def events_in(commit):
    info = json.loads(commit.splitlines()[0])["commitInfo"]
    return int(info.get("operationMetrics", {}).get("numSourceRows", 0))
