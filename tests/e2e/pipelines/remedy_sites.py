"""The paths on which the test of remedies sends its events. Each site also keeps a table `other` up to date."""

import json
import os
import shlex
import time

from pipeline_events import pipeline


class Site:
    """A subclass has `start`, `send`, `attempt` and `configure`. `table` names the table that stops."""

    table, other, pipeline_name = "t", "other", None

    def __init__(self, cli):
        self.cli, self.spec, self.count = cli, {}, 0

    def rows(self, *columns, table=None):
        rows = self.cli.json("read", table or self.table)
        return sorted((tuple(row[name] for name in columns) for row in rows), key=repr)

    def run(self, command):
        """Runs a printed command, whose only placeholder may be the pipeline's file."""
        program, *words = shlex.split(command)
        assert program == "tidegate"
        return self.cli.run(*("p.yaml" if word == "FILE" else word for word in words))

    def commit(self):
        done = self.attempt()
        assert done.returncode == 0, done.stderr

    def load(self, content, name=None):
        self.send(content, name)
        self.commit()

    def stops(self):
        return self.cli.json("table", "describe", self.table)["stops"]

    def pipeline_status(self):
        """The table's line in the status of its pipeline."""
        tables = self.cli.json("pipeline", "status", self.pipeline_name)["tables"]
        return next(line for line in tables if line["table"] == self.table)

    def file_name(self, content):
        self.count += 1
        kind = "jsonl" if isinstance(content, list) else "csv" if isinstance(content, str) else "parquet"
        return f"{self.count:03}.{kind}"


class AppliedSite(Site):
    """Each file is a batch of `apply`."""

    options = ()

    def start(self, spec):
        self.spec = spec
        self.cli.create({"name": self.table} | spec)
        self.cli.create({"name": self.other, "keys": ["id"], "sequence_by": "id"})
        self.cli.apply(self.other, [{"id": 1}])

    def send(self, content, name=None):
        self.file = self.cli.write(f"in/t/{name or self.file_name(content)}", content)

    def attempt(self):
        return self.cli.run("apply", self.table, self.file, *self.options, code=None)

    def configure(self, **settings):
        self.spec = merged(self.spec, settings)
        file = self.cli.write("spec.json", json.dumps({"name": self.table} | self.spec))
        self.cli.run("table", "alter", self.table, "-f", file)

    def use_new_table(self, **settings):
        self.table, self.spec = f"{self.table}_new", merged(self.spec, settings)
        self.cli.create({"name": self.table} | self.spec)

    def is_other_current(self):
        return self.rows("id", table=self.other) == [(1,)]


class PipelineSite(Site):
    """A pipeline runs once for each attempt. A subclass has its `source`, and sends the rows of the other table."""

    pipeline_name, match, other_ids = "p", "t", 0

    def start(self, spec):
        self.spec = spec

    def attempt(self):
        self.other_ids += 1
        self.send_other(self.other_ids)
        source = dict(self.spec.get("source", {}))
        self.format = source.pop("format", "flat")
        source.pop("table", None)
        entry = {"match": self.match, "name": self.table} | self.spec | {"source": source}
        file = pipeline(self.cli, self.source(), [entry, *self.other_entries()])
        return self.cli.run("pipeline", "run", "-f", file, "--once", code=None)

    def configure(self, **settings):
        self.spec = merged(self.spec, settings)

    def use_new_table(self, **settings):
        self.table, self.spec = f"{self.table}_new", merged(self.spec, settings)

    def other_entries(self):
        return [{"match": self.other, "name": self.other, "keys": ["id"]} | self.other_order()]

    def is_debezium(self):
        return self.spec.get("source", {}).get("format") == "debezium"

    def other_order(self):
        return {} if self.is_debezium() else {"sequence_by": "id"}

    def other_event(self, key):
        if not self.is_debezium():
            return {"id": key}
        source = {"connector": "postgresql", "db": "shop", "schema": "public", "table": self.other}
        return {"op": "c", "after": {"id": key}, "source": source | {"lsn": key, "ts_ms": key}}

    def is_other_current(self):
        return sorted(self.rows("id", table=self.other)) == [(key,) for key in range(1, self.other_ids + 1)]


class LandedSite(PipelineSite):
    """The files land in a directory."""

    def source(self):
        return {"path": "in", "settle": "0s", "format": self.format}

    def send(self, content, name=None):
        self.file = self.cli.write(f"in/t/{name or self.file_name(content)}", content)
        # Old enough to be read although it is incomplete, and later than the previous file.
        self.count += 1
        os.utime(self.file, (time.time() - 3600 + self.count,) * 2)

    def send_other(self, key):
        if self.spec.get("source", {}).get("format") == "dms":
            self.cli.write(f"in/other/20260101-{key:09}.csv", f"Op,id\nI,{key}\n")
        else:
            self.cli.write(f"in/other/{key}.jsonl", [self.other_event(key)])


class KafkaSite(PipelineSite):
    """The events are records of the topic `shop.t`. A pair is a record with its key."""

    def __init__(self, cli, kafka):
        super().__init__(cli)
        self.kafka, self.options = kafka, {}

    def source(self):
        return self.kafka.source(self.format, **self.options)

    def start(self, spec):
        super().start(spec)
        self.match = "t" if self.is_debezium() else "*t"

    def send(self, content, name=None):
        self.kafka.send("shop.t", [record if isinstance(record, tuple) else (None, record) for record in content], 0)

    def send_other(self, key):
        self.kafka.send("shop.other", [({"id": key}, self.other_event(key))], 0)

    def expire(self):
        """The mock keeps 5 MiB of a partition, so heartbeats of 9 MB push out every earlier record."""
        self.send([b'{"ts_ms": 1' + b" " * 900_000 + b"}"] * 10)


class DeltaSite(PipelineSite):
    """The source is the Delta table `old`, so the pipeline has no other table."""

    match = "*"

    def source(self):
        return {"delta": "./old"}

    def send_other(self, key):
        pass

    def other_entries(self):
        return []

    def is_other_current(self):
        return True


class MirrorSite(Site):
    """A mirror of PostgreSQL's tables `t` and `other`."""

    table, pipeline_name = "shop.t", "shop"

    def __init__(self, cli, db):
        super().__init__(cli)
        self.db, self.verify = db, {"enabled": False}
        db.sql("CREATE TABLE other (id serial PRIMARY KEY)")

    def start(self, spec):
        self.spec = spec

    def attempt(self):
        self.db.sql("INSERT INTO other DEFAULT VALUES")
        tables = [{"match": "public.other", "name": "shop.other"}, {"match": "public.t", "name": "shop.t"} | self.spec]
        file = pipeline(self.cli, {"postgres": {"url": "env:PG_URL"}}, tables, name="shop", verify=self.verify)
        return self.cli.run("pipeline", "run", "-f", file, "--once", code=None)

    def is_other_current(self):
        return not self.db.differences("other")


def merged(spec, settings):
    return spec | settings | {"source": spec.get("source", {}) | settings.get("source", {})}
