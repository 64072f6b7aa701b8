"""One row of the test of remedies for each cause of a stop.

A row keeps the rows of its `source` beside the events that it sends. `provoke` makes the cause occur, and can
be repeated. `follow` does what the printed hint says, and first checks that the hint does say it.
"""

import io
import json
import re
import shlex
import time

import duckdb
import pyarrow
import pyarrow.parquet
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from test_delta_source_columns import Source

START_MS = 1_780_000_000_000
DEBEZIUM = {"keys": ["id"], "source": {"format": "debezium"}}
FLAT = {"keys": ["id"], "sequence_by": "seq"}
ROWS = []


def quoted(hint, start):
    """The text between backticks that starts like this."""
    return next(text for text in re.findall("`([^`]*)`", hint) if text.startswith(start))


class Cause:
    """`name` is a warning code, the cause of a halt, or an error code. The default tier runs the first site."""

    name, spec, sites = None, FLAT, ("applied", "node", "landed")
    columns = ("id", "v")
    # Whether the remedy removes the cause for good, as a setting does.
    is_cured = False
    is_cheap = True

    def __init_subclass__(cls):
        if "name" in vars(cls):
            ROWS.append(cls)

    def __init__(self, site):
        self.site, self.source, self.position = site, {}, 0

    def next(self):
        self.position += 10
        return self.position

    def start(self):
        self.site.start(self.spec)

    def expected(self):
        return sorted(self.source.items(), key=repr)

    def is_equal(self):
        assert self.site.rows(*self.columns) == self.expected()

    def recur(self):
        """Makes the cause occur again where an acceptance for a column or source still holds."""
        self.provoke()

    def spread(self):
        """Makes the cause occur in another column or source, and returns whether it has one."""
        return False


class MysqlCause(Cause):
    """Debezium's events of the MySQL table `shop.t`."""

    spec, sites = DEBEZIUM, ("applied", "node", "landed", "kafka")
    column = "v"

    def start(self):
        super().start()
        self.site.load([self.insert() for _ in range(4)])

    def place(self, **more):
        position = self.next()
        place = {"connector": "mysql", "db": "shop", "table": "t", "file": "bin.000001", "pos": position, "row": 0}
        return place | {"ts_ms": START_MS + position * 1000} | more

    def insert(self, **more):
        place = self.place(**more)
        self.source[place["pos"]] = f"v{place['pos']}"
        return {"op": "c", "after": {"id": place["pos"], self.column: f"v{place['pos']}"}, "source": place}

    def ddl(self, statement):
        return {"source": self.place(), "databaseName": "shop", "ddl": f"ALTER TABLE t {statement}"}

    def snapshot(self, rows=None):
        rows, place = rows or [{"id": key, self.column: value} for key, value in self.source.items()], self.place()
        marks = ["true"] * (len(rows) - 1) + ["last"]
        pairs = zip(rows, marks, strict=True)
        return [{"op": "r", "after": row, "source": place | {"snapshot": mark}} for row, mark in pairs]


class DroppedPartition(MysqlCause):
    name = "ROWS_REMAIN"

    def provoke(self):
        # The partition has a stored row, and one that is only in the stopped batch.
        events = [self.insert(), self.ddl("DROP PARTITION p0")]
        del self.source[min(self.source)], self.source[max(self.source)]
        self.site.send([*events, self.insert()])

    def follow(self, stop):
        assert "deletes every row that the dump lacks" in stop["hint"]
        dump = [{"id": key, "v": value} for key, value in self.source.items()]
        self.site.cli.apply(self.site.table, dump, *shlex.split(quoted(stop["hint"], "--snapshot-position")))


class DroppedPartitionOfAnArchive(DroppedPartition):
    name, sites = "ROWS_REMAIN", ("applied",)
    spec = DEBEZIUM | {"mode": "append", "keys": []}

    def follow(self, stop):
        assert "load a new table from a new snapshot" in stop["hint"]
        self.site.use_new_table()
        self.site.send(self.snapshot())


class SwappedTable(DroppedPartition):
    name, sites = "ROWS_REMAIN", ("applied", "landed")

    def provoke(self):
        swap = self.ddl("") | {"ddl": "RENAME TABLE t TO t_old, t_copy TO t"}
        del self.source[min(self.source)]
        self.site.send([swap, self.insert()])


class OldDump(Cause):
    name, sites = "STALE_SNAPSHOT_POSITION", ("applied", "node")

    def start(self):
        super().start()
        self.site.load([{"id": 0, "v": "first", "seq": 1}])
        self.site.cli.apply("t", [{"id": 0, "v": "resynced"}], "--snapshot-position", 1000)

    def provoke(self):
        self.source = {self.next(): "dumped"}
        self.site.options = ["--snapshot-position", self.position]
        self.site.send([{"id": key, "v": value} for key, value in self.source.items()])

    def follow(self, stop):
        assert "use a greater position" in stop["hint"]
        self.site.options = ["--snapshot-position", 1000 + self.position]


class ReusedName(MysqlCause):
    name, sites = "COLUMN_REUSED", ("applied", "node")

    def start(self):
        self.site.start(self.spec)
        self.source[1] = "first"
        self.site.load(self.snapshot())

    def provoke(self):
        events = [self.insert(), self.ddl("DROP v"), self.ddl("ADD v text")]
        self.source = dict.fromkeys(self.source)
        self.site.send([*events, self.insert()])

    def follow(self, stop):
        assert "continue, and then take a new snapshot with `source.on_resnapshot: sync`" in stop["hint"]
        self.site.run(stop["remedy"]["command"])
        self.site.commit()
        self.site.configure(source={"on_resnapshot": "sync"})
        self.site.send(self.snapshot())


class RenamedColumn(MysqlCause):
    name = "COLUMN_SPLIT"

    def provoke(self):
        self.column += "x"
        self.columns = ("id", self.column)
        self.site.send([self.insert()])

    def follow(self, stop):
        self.site.run(quoted(stop["hint"].partition("if the source renamed it")[2], "tidegate"))


class LongerKey(MysqlCause):
    name, sites = "KEY_EXTENDED", ("applied", "node")
    columns, is_cured = ("id", "line"), True

    def keyed(self, key, **row):
        value = {"op": "c", "after": row, "source": self.place()}
        self.source[self.position] = row
        return {"topic": "t", "partition": 0, "offset": self.position, "key": {n: row[n] for n in key}, "value": value}

    def expected(self):
        return sorted(((row["id"], row["line"]) for row in self.source.values()), key=repr)

    def start(self):
        self.site.start(self.spec)
        self.site.load([self.keyed(["id"], id=1, line=0)])

    def provoke(self):
        self.site.send([self.keyed(["id", "line"], id=1, line=self.position)])

    def follow(self, stop):
        assert "create a table with the new key, and snapshot the source again" in stop["hint"]
        self.site.use_new_table(keys=["id", "line"])
        self.site.send(self.snapshot(list(self.source.values())))


class ArchiveInTheStream(MysqlCause):
    name, sites, is_cured = "SECOND_SOURCE", ("applied", "node"), True

    def provoke(self, database="archive"):
        archived = {"op": "c", "after": {"id": 10, "v": "archived"}, "source": self.place(db=database)}
        self.site.send([archived])

    def follow(self, stop):
        assert "set source.table to one of them, which skips the events of the other" in stop["hint"]
        self.site.configure(source={"table": "shop.t"})

    def spread(self):
        self.provoke("backup")
        return True


class SecondTenant(MysqlCause):
    name, sites, is_cured = "SECOND_SOURCE", ("landed", "kafka"), True

    def provoke(self, database="west"):
        self.site.send([self.insert(db=database)])

    def follow(self, stop):
        assert "set `merge: true` and load the table again under a new name" in stop["hint"]
        self.site.use_new_table(merge=True)

    def spread(self):
        self.provoke("north")
        return True


class SecondDebeziumSnapshot(MysqlCause):
    name, is_cured = "SECOND_SNAPSHOT", True

    def provoke(self):
        del self.source[min(self.source)]
        self.site.send(self.snapshot())

    def follow(self, stop):
        assert "set `source.on_resnapshot: sync` to delete the rows that it lacks" in stop["hint"]
        self.site.configure(source={"on_resnapshot": "sync"})

    # The snapshot after an accepted one is certainly a second, and only its setting lets that continue.
    recur = None


class SnapshotOfOneTenant(MysqlCause):
    name, sites, is_cured = "SECOND_SNAPSHOT", ("landed", "kafka"), True
    spec, recur = DEBEZIUM | {"merge": True}, None

    def start(self):
        super().start()
        self.site.load([self.insert(db="west")])
        self.west = self.source.popitem()

    def expected(self):
        return sorted([*self.source.items(), self.west], key=repr)

    provoke = SecondDebeziumSnapshot.provoke

    def follow(self, stop):
        assert "set `source.on_resnapshot: sync` to delete the rows of shop.t that it lacks" in stop["hint"]
        self.site.configure(source={"on_resnapshot": "sync"})


class Failover(MysqlCause):
    name, sites = "SOURCE_RESET", ("applied", "landed")
    binlog = 90

    def place(self, **more):
        return super().place(file=f"bin.{self.binlog:06}", **more)

    def provoke(self):
        self.binlog -= 40
        self.position += 100_000
        self.site.send([self.insert()])

    def follow(self, stop):
        self.site.run(quoted(stop["hint"], "tidegate table new-epoch"))


class ExpiredBeginning(MysqlCause):
    name, sites = "INCOMPLETE_HISTORY", ("kafka",)

    def start(self):
        self.site.start(self.spec)

    def provoke(self):
        self.site.send([self.insert()])
        self.site.expire()
        self.site.send([self.insert()])

    def follow(self, stop):
        assert "snapshot the source table again, and then set source.kafka.start to earliest" in stop["hint"]
        assert quoted(stop["hint"], "source.") == "source.on_resnapshot: sync"
        self.site.configure(source={"on_resnapshot": "sync"})
        self.site.send(self.snapshot())
        self.site.options["start"] = "earliest"

    # A table has only one beginning.
    recur = None


class ExpiredRecords(MysqlCause):
    name, sites = "EXPIRED", ("kafka",)
    provoke = ExpiredBeginning.provoke

    def follow(self, stop):
        assert "then snapshot the source table again with `source.on_resnapshot: sync`" in stop["hint"]
        self.site.run(quoted(stop["hint"], "tidegate pipeline seek"))
        self.site.configure(source={"on_resnapshot": "sync"})
        self.site.send(self.snapshot())


class MovedDocument(Cause):
    name, sites = "DOCUMENT_MOVED", ("applied", "kafka")
    spec, is_cured = DEBEZIUM | {"keys": ["_id", "_id_type"]}, True

    def event(self, op, document, before=None, **more):
        now = START_MS + self.next()
        source = {"connector": "mongodb", "ts_ms": now, "db": "shop", "collection": "t", "ord": 1} | more
        images = {"before": before and json.dumps(before), "after": document and json.dumps(document)}
        key = {"id": json.dumps((document or before)["_id"])}
        value = images | {"source": source, "op": op, "ts_ms": now}
        record = {"topic": "t", "partition": 0, "offset": self.position, "key": key, "value": value}
        return (key, value) if self.site.pipeline_name else record

    def is_equal(self):
        assert sorted(json.loads(text)["depot"] for (text,) in self.site.rows("doc")) == sorted(self.source.values())

    def start(self):
        super().start()
        self.events, self.source = [self.event("c", {"_id": 0, "depot": "east"})], {0: "east"}
        self.site.load(self.events)

    def provoke(self):
        key = self.next()
        east, west = ({"_id": key, "depot": depot} for depot in ("east", "west"))
        moving = {"lsid": '{"id": 7}', "txnNumber": key}
        events = [self.event("c", east), self.event("c", west, **moving), self.event("d", None, east, **moving)]
        self.events += events
        self.source[key] = "west"
        self.site.send(events)

    def follow(self, stop):
        assert "load a new table with source.shard_key" in stop["hint"]
        self.site.use_new_table(keys=["_id", "_id_type", "_shard_key"], source={"shard_key": ["depot"]})
        if not self.site.pipeline_name:
            self.site.send(self.events)


class ProtobufWithoutNulls(Cause):
    name, spec, sites, is_cured = "NULLS_LOST", DEBEZIUM, ("kafka",), True
    schema = """syntax = "proto3"; message Envelope { Value after = 2; Source source = 3; string op = 5;
        message Value { int32 id = 1; OPTIONAL string v = 2; }
        message Source { string connector = 1; string db = 2; string schema = 3; string table = 4; int64 lsn = 5;
            int64 ts_ms = 6; OPTIONAL string snapshot = 7; } }"""
    # The encoding of a field that is present does not depend on whether it is optional.
    descriptor = """name: "e.proto" message_type { name: "Envelope"
        field { name: "after" number: 2 type_name: "Value" } field { name: "source" number: 3 type_name: "Source" }
        field { name: "op" number: 5 type: TYPE_STRING } }
        message_type { name: "Value" field { name: "id" number: 1 type: TYPE_INT32 }
        field { name: "v" number: 2 type: TYPE_STRING } }
        message_type { name: "Source" field { name: "connector" number: 1 type: TYPE_STRING }
        field { name: "db" number: 2 type: TYPE_STRING } field { name: "schema" number: 3 type: TYPE_STRING }
        field { name: "table" number: 4 type: TYPE_STRING } field { name: "lsn" number: 5 type: TYPE_INT64 }
        field { name: "ts_ms" number: 6 type: TYPE_INT64 } field { name: "snapshot" number: 7 type: TYPE_STRING } }"""

    def start(self):
        super().start()
        for number, word in (1, ""), (2, "optional"):
            schema = {"schema": self.schema.replace("OPTIONAL", word), "schemaType": "PROTOBUF"}
            self.site.registry.schemas[f"/schemas/ids/{number}"] = schema
        self.site.options["schema_registry"] = self.site.registry.url
        self.schema_id = 1
        proto = text_format.Parse(self.descriptor, descriptor_pb2.FileDescriptorProto())
        file = descriptor_pool.DescriptorPool().AddSerializedFile(proto.SerializeToString())
        self.envelope = message_factory.GetMessageClass(file.message_types_by_name["Envelope"])

    def record(self, op, key, **more):
        source = {"connector": "postgresql", "db": "shop", "schema": "public", "table": "t"} | more
        source |= {"lsn": self.position, "ts_ms": START_MS + self.position}
        message = self.envelope(op=op, after={"id": key, "v": self.source[key]}, source=source)
        return self.schema_id.to_bytes(5) + b"\0" + message.SerializeToString()

    def provoke(self):
        key = self.next()
        self.source[key] = None
        self.site.send([self.record("c", key)])

    def follow(self, stop):
        assert "optional.for.nullables=true on the connector's converters, continue, and then take" in stop["hint"]
        self.schema_id = 2
        self.site.run(stop["remedy"]["command"])
        self.site.configure(source={"on_resnapshot": "sync"})
        self.next()
        self.site.send([self.record("r", key, snapshot="last") for key in self.source])


class DmsReload(Cause):
    name, sites = "SECOND_SNAPSHOT", ("landed", "applied", "node")
    spec = {"keys": ["id"], "source": {"format": "dms", "commit_time_column": "at"}}

    def start(self):
        super().start()
        self.source = dict.fromkeys(range(6), "first")
        self.provoke()
        self.site.commit()

    def provoke(self):
        self.time = f"2026-05-01T08:{self.next():02}:00Z"
        self.source.popitem()
        rows = "".join(f"I,{self.time},{key},{value}\n" for key, value in self.source.items())
        self.site.send(f"Op,at,id,v\n{rows}", "LOAD00000001.csv")

    def follow(self, stop):
        assert "apply all of it with --snapshot-position to resync the table, which deletes" in stop["hint"]
        position = json.dumps({"commit_time": self.time})
        self.site.cli.apply(self.site.table, self.site.file, "--snapshot-position", position)


class TombstoneWithoutSequence(Cause):
    name, sites, is_cured = "TOMBSTONE_SKIPPED", ("kafka",), True
    spec = FLAT | {"ties": "greatest_value"}

    def start(self):
        super().start()
        self.source = dict.fromkeys(range(4), "a")
        self.site.load([({"id": key}, {"id": key, "seq": 1, "v": "a"}) for key in self.source])

    def provoke(self):
        self.site.send([({"id": self.source.popitem()[0]}, None)])

    def follow(self, stop):
        assert "set `ties: later_batch`" in stop["hint"]
        self.site.configure(ties="later_batch")


class NullInCsv(Cause):
    name, is_cured = "NULL_AS_TEXT", True

    def start(self):
        super().start()
        self.source[0] = "text"
        self.site.load("id,seq,v,w\n0,0,text,text\n")

    def provoke(self, cells=r"\N,text"):
        key = self.next()
        self.source[key] = None
        self.site.send(f"id,seq,v,w\n{key},{key},{cells}\n")

    def follow(self, stop):
        assert quoted(stop["hint"], "source.null_value") == r"source.null_value: '\N'"
        self.site.configure(source={"null_value": r"\N"})

    def spread(self):
        self.provoke(r"text,\N")
        return True


class UnknownParquetType(Cause):
    name, is_cured = "COLUMN_SKIPPED", True

    def provoke(self, column="odd"):
        key, path = self.next(), self.site.cli.cwd / "written.parquet"
        self.source[key] = "a"
        duckdb.sql(f"SELECT {key} AS id, 1 AS seq, 'a' AS v, INTERVAL 1 MONTH AS {column}").write_parquet(str(path))
        self.site.send(path.read_bytes())

    def follow(self, stop):
        assert "list it in except_column_list" in stop["hint"]
        self.site.configure(except_column_list=["odd"])

    def spread(self):
        self.provoke("other")
        return True


class HybridCalendar(Cause):
    name = "LEGACY_CALENDAR"

    def write(self, key, footer, name=None):
        day = pyarrow.array([-40_000 * 86_400_000_000], pyarrow.timestamp("us", "UTC"))
        table, file = pyarrow.table({"id": [key], "seq": [1], "v": day}), io.BytesIO()
        with pyarrow.parquet.ParquetWriter(file, table.schema, store_schema=False) as writer:
            writer.write_table(table)
            writer.add_key_value_metadata({f"org.apache.spark.{name}": value for name, value in footer.items()})
        self.source[key] = "1860-06-26T00:00:00.000000Z"
        self.site.send(file.getvalue(), name)

    def provoke(self):
        self.write(self.next(), {"version": "3.5.0", "legacyDateTime": "", "timeZone": "Europe/Oslo"})

    def follow(self, stop):
        assert "rewrite the files" in stop["hint"]
        self.write(self.position, {"version": "3.5.0"}, self.site.file.name)


class DatesAsText(Cause):
    name, is_cured = "TEXT_SEQUENCE", True

    def start(self):
        super().start()
        self.events = []

    def provoke(self):
        key = self.next()
        self.source[key] = "new"
        events = [{"id": key, "seq": "01/02/2026", "v": "new"}, {"id": key, "seq": "12/31/2025", "v": "old"}]
        self.events += events
        self.site.send(events)

    def follow(self, stop):
        assert "load a new table that declares it as a number, or as a timestamp with its `format`" in stop["hint"]
        schema = [{"name": "id", "type": "long"}, {"name": "seq", "type": "timestamp", "format": "%m/%d/%Y"}]
        self.site.use_new_table(schema=schema)


class GrownLastLine(Cause):
    name, sites = "PARTIAL_RECORD", ("landed",)
    spec = {"keys": ["id"], "sequence_by": "v"}

    def start(self):
        super().start()
        self.source[7] = 1
        self.site.load("v,id\n1,7")

    def provoke(self):
        key, name = 1000 + self.next(), self.site.file_name("")
        self.before = self.site.cli.json("table", "describe", self.site.table)["version"]
        self.site.load("v,id\n1,1", name)
        self.source[key] = 1
        self.site.send(f"v,id\n1,{key}", name)

    def follow(self, stop):
        assert "restore the table to the version before that file, which undoes all later changes" in stop["hint"]
        self.site.cli.run("restore", self.site.table, "--version", self.before)


class HalfAnExport(Cause):
    name, sites = "INCOMPLETE_EXPORT", ("landed",)
    spec = {"keys": ["id"], "mode": "snapshot", "column_list": ["id", "v"]}

    def start(self):
        super().start()
        self.provoke()
        self.complete()
        self.site.commit()

    def provoke(self):
        self.day = f"2026-03-{self.next() // 10:02}"
        self.source = {1: self.day, 2: self.day}
        self.site.send(f"id,v\n1,{self.day}.\n", f"{self.day}/a.csv")
        self.site.send("id,v\n2,", f"{self.day}/b.csv.tmp")

    def expected(self):
        return [(key, f"{value}.") for key, value in self.source.items()]

    def complete(self):
        self.site.file.unlink()
        self.site.send(f"id,v\n2,{self.day}.\n", f"{self.day}/b.csv")

    def follow(self, stop):
        assert "upload that part again" in stop["hint"]
        assert "accepting it deletes every row that the export lacks" in stop["hint"]
        self.complete()


class LateExport(Cause):
    name, sites = "LATE_HISTORY", ("landed",)
    spec, columns = {"keys": ["id"], "mode": "snapshot", "stored_as_scd_type": 2}, ("v",)

    def start(self):
        super().start()
        self.export(30)
        self.site.commit()

    def export(self, day):
        self.source[day] = f"day {day}"
        self.site.send(f"id,v\n1,day {day}\n", f"2026-03-{day:02}/a.csv")

    def expected(self):
        return sorted(((value,) for value in self.source.values()), key=repr)

    def provoke(self):
        self.export(self.next())

    def follow(self, stop):
        assert "load all exports into a new table" in stop["hint"]
        self.site.use_new_table()


class AppendedFiles(Cause):
    spec = {"mode": "append"}

    def send(self, name, keys):
        self.source |= {key: f"v{key}" for key in keys}
        self.site.send("id,v\n" + "".join(f"{key},{self.source[key]}\n" for key in keys), name)

    def load(self):
        """Loads a file with four new keys, and returns its name and those."""
        first = self.next()
        name, keys = f"{first}.csv", range(first, first + 4)
        self.send(name, keys)
        self.site.commit()
        return name, keys

    def delete(self):
        self.site.cli.run("sql", f"DELETE FROM t WHERE id >= {self.position}")


class CorrectedLine(AppendedFiles):
    name = "CHANGED_FILE"

    def provoke(self):
        name, keys = self.load()
        del self.source[keys[0]]
        self.send(name, [keys[0] + 9, *keys[1:]])

    def follow(self, stop):
        assert "to apply it whole, first delete its earlier rows" in stop["hint"]
        self.delete()
        self.site.run(stop["remedy"]["command"])


class DeletedDay(AppendedFiles):
    name, sites = "FILE_ROWS_DELETED", ("applied", "node")

    def provoke(self):
        self.load()
        self.delete()

    def follow(self, stop):
        assert "to load it again, submit the batch with --force" in stop["hint"]
        self.site.cli.apply("t", self.site.file, *self.site.options, "--force")


class DayExportedAgain(DeletedDay):
    name = "REPEATED_EXPORT"

    def provoke(self):
        self.site.options = ["--batch-id", f"day-{self.position}", "--new-files"]
        name, keys = self.load()
        self.send(f"again-{name}", keys[::-1])

    def follow(self, stop):
        assert "delete the earlier rows and submit the batch again with --force" in stop["hint"]
        self.delete()
        self.site.cli.apply("t", self.site.file, *self.site.options, "--force")


class DroppedNestedField(Cause):
    name, sites, spec = "STALE_VALUES", ("delta",), {"keys": ["id"], "mode": "insert_only"}

    def start(self):
        super().start()
        self.table, self.field = Source(self.site.cli, "columnMapping"), "x"
        self.table.alter(id=1, s=(4, self.table.struct(x=5)))
        self.table.insert(c1=["a"], c4=[{"c5": "1"}])
        self.site.commit()

    def provoke(self):
        self.field += "x"
        self.table.alter(id=1, s=(4, self.table.struct(**{self.field: 5})))

    def is_equal(self):
        assert self.site.rows("id", "s") == [("a", {self.field: "1"})]

    def follow(self, stop):
        assert "drop the table to reload it, which discards its history" in stop["hint"]
        self.site.cli.run("table", "drop", self.site.table, "--yes")


class Halt(Cause):
    """A table of a mirror, which the database itself is compared with."""

    sites, spec = ("mirror",), {}
    table = "CREATE TABLE t (id int PRIMARY KEY, v int)"

    def start(self):
        self.sql = self.site.db.sql
        self.sql(f"{self.table}; INSERT INTO t SELECT n, n FROM generate_series(1, 4) n")
        super().start()
        self.site.commit()

    def is_equal(self):
        self.site.db.assert_mirrored("t")

    def until_halted(self):
        """For a cause that a later run finds."""
        deadline = time.monotonic() + 90
        while self.site.attempt().returncode == 0:
            assert time.monotonic() < deadline

    def follow(self, stop):
        assert "which removes the current rows that the source lacks" in stop["hint"]
        self.site.run(quoted(stop["hint"], "tidegate pipeline recopy"))


class Truncate(Halt):
    name, spec = "truncate", {"on_truncate": "fail"}

    def provoke(self):
        self.sql(f"TRUNCATE t; INSERT INTO t VALUES ({self.next()}, 0)")


class KeptRows(Halt):
    name, spec = "kept_rows", {"mode": "append"}
    table = "CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY LIST (id);" + ";".join(
        f"CREATE TABLE t_{key} PARTITION OF t FOR VALUES IN ({key})" for key in range(1, 5)
    )

    def provoke(self):
        number = self.next() // 10
        self.sql(f"DROP TABLE t_{number}")
        self.site.commit()
        self.sql(f"ALTER TABLE t ALTER v TYPE {['int USING v::int', 'text'][number % 2]}")


class MissedChanges(Halt):
    name, spec, is_cheap = "missed_changes", {"mode": "append"}, False
    table = "CREATE TABLE t (id int, v int)"

    def provoke(self):
        self.sql(f"DELETE FROM t WHERE id = {self.next() // 10}")
        self.until_halted()


class DuplicateKeys(Halt):
    name, spec = "duplicate_keys", {"keys": ["v"]}
    table = f"{Halt.table}; ALTER TABLE t REPLICA IDENTITY FULL"

    def provoke(self):
        self.sql(f"INSERT INTO t VALUES ({self.next()}, 1)")
        self.site.cli.run("pipeline", "recopy", "shop", "--table", "shop.t")

    def follow(self, stop):
        assert "first remove the duplicates from the source" in stop["hint"]
        self.sql("UPDATE t SET v = id")
        super().follow(stop)


class LargeRepair(Halt):
    name, is_cheap = "repair", False

    def provoke(self):
        start = self.next()
        self.sql(f"INSERT INTO t SELECT n, n FROM generate_series({start}, {start + 3}) n")
        self.site.commit()
        publication = self.site.db.admin("SELECT pubname FROM pg_publication WHERE pubdelete").strip()
        publish = f"ALTER PUBLICATION {publication} SET (publish = 'insert, update%s, truncate')"
        self.site.db.admin(f"{publish % ''}; DELETE FROM t WHERE id > 1; {publish % ', delete'}")
        self.site.verify = {"interval": "1s"}
        self.until_halted()


class LastingFailure(Halt):
    name, spec, is_cheap = "lasting_failure", {"mode": "append"}, False

    def provoke(self):
        self.sql(f"UPDATE t SET v = {self.next()}")
        # This is more than the log that a failing table may retain.
        self.site.db.admin("INSERT INTO other DEFAULT VALUES; SELECT pg_switch_wal();\n" * 70)
        self.site.attempt()


# librdkafka's mock cluster can neither add partitions nor compact a topic. These tests do so with a fake log.
IN_PROCESS = {
    "COMPACTED_DELETES": [
        "a_table_with_a_hole_is_loaded_again_after_a_drop",
        "an_accepted_hole_does_not_cover_the_next_one",
    ],
    "OFFSET_ORDER": ["added_partitions_stop_tables_that_are_sequenced_by_offset"],
}
