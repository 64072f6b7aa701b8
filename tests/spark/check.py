"""Opens tables that Tidegate wrote with Delta for Spark, the reference reader.

    check.py TIDEGATE DIRECTORY

For every table: all versions, the feed and the history. Then, on a clustered table, Spark's own upkeep:
OPTIMIZE leaves our files alone, VACUUM keeps what Tidegate needs, Tidegate goes on and all readers agree.
Then Spark writes to a table itself, between batches: MERGE, INSERT, DELETE, OPTIMIZE FULL, REORG. Tidegate
takes each of them in, and late events are judged by the sequences that rows had before. A table whose old
files a VACUUM took before that, and one whose columns Spark changed, are refused with the reason.
"""

import json
import pathlib
import random
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "interop"))
import check as other_readers
from rows import Bag
from session import start_spark
from tidegate import Refused, Tidegate

# Tables that make-tables leaves for Spark to change.
UPKEEP, SHARED, VACUUMED, ALTERED = "accounts", "accounts_shared", "accounts_vacuumed", "accounts_altered"
PARTITIONED = "accounts_partitioned"


class Reference:
    """Spark on the tables of one directory."""

    def __init__(self, spark, tidegate):
        self.spark, self.tidegate = spark, tidegate
        self.problems = []
        self.compared = 0

    def path(self, table):
        return self.tidegate.location(table)

    def read(self, table, **options):
        reader = self.spark.read.format("delta").options(**options)
        return reader.load(self.path(table)).toArrow()

    def compare(self, what, own, answer, bag=Bag):
        self.compared += 1
        other_readers.compare(what, own, answer, bag, self.problems)

    def check_versions(self, table):
        for version in self.tidegate.versions(table):
            own = Bag(self.tidegate.table("read", table, "--version", version))
            self.compare(f"{table} version {version}", own, lambda: self.read(table, versionAsOf=version))

    def check_feed(self, table):
        if not self.tidegate.keeps_feed(table):
            return
        own = other_readers.feed_bag(self.tidegate.table("changes", table, "--from", 0))
        answer = lambda: self.read(table, readChangeFeed="true", startingVersion=0)
        self.compare(f"{table} feed", own, answer, other_readers.feed_bag)

    def check_history(self, table):
        query = f"DESCRIBE HISTORY delta.`{self.path(table)}`"
        seen = {row["version"]: row for row in self.spark.sql(query).collect()}
        if set(seen) != set(self.tidegate.versions(table)):
            self.problems.append(f"{table}: the history has versions {sorted(seen)}")
        for version, row in seen.items():
            if not row["operation"] or row["timestamp"] is None or row["engineInfo"] is None:
                self.problems.append(f"{table}: the history of version {version} is {row}")

    def files(self, table):
        return sorted(self.spark.read.format("delta").load(self.path(table)).inputFiles())

    def newest(self, table):
        """The newest version, by Spark."""
        return self.spark.sql(f"DESCRIBE HISTORY delta.`{self.path(table)}` LIMIT 1").collect()[0]["version"]

    def check_upkeep(self, table):
        """OPTIMIZE, VACUUM, another batch, a VACUUM of everything old, and another batch."""
        before = self.files(table)
        self.spark.sql(f"OPTIMIZE delta.`{self.path(table)}`").collect()
        if self.files(table) != before:
            self.problems.append(f"{table}: OPTIMIZE rewrote files of a clustered table")
        self.spark.sql(f"VACUUM delta.`{self.path(table)}`").collect()
        self.apply_another_batch(table, 1)
        self.check_versions(table)
        self.check_feed(table)
        self.spark.sql(f"VACUUM delta.`{self.path(table)}` RETAIN 0 HOURS").collect()
        self.apply_another_batch(table, 2)
        latest = self.tidegate.versions(table)[-1]
        own = Bag(self.tidegate.table("read", table))
        self.compare(f"{table} after VACUUM", own, lambda: self.read(table, versionAsOf=latest))
        duckdb = other_readers.readers.open_duckdb()
        path = self.path(table)
        self.compare(f"{table}, DuckDB", own, lambda: other_readers.readers.duckdb_rows(duckdb, path, latest))
        self.compare(f"{table}, deltalake", own, lambda: other_readers.readers.deltalake_rows(path, latest))

    def apply_another_batch(self, table, number):
        """An update of an old row, a delete of one and an insert; the rows must say so."""
        events = [
            {"id": number, "op": "U", "seq": 1000 + number, "owner": f"updated {number}", "balance": "1.25"},
            {"id": 10 + number, "op": "D", "seq": 1000 + number},
            {"id": 5000 + number, "op": "U", "seq": 1000 + number, "owner": "new", "balance": "2.50"},
        ]
        with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as file:
            file.write("".join(json.dumps(event) + "\n" for event in events))
            file.flush()
            result = json.loads(self.tidegate.run("apply", table, file.name, "-o", "json"))
        counts = {name: result[name] for name in ("inserted", "updated", "deleted")}
        if counts != {"inserted": 1, "updated": 1, "deleted": 1}:
            self.problems.append(f"{table}: batch {number} after the upkeep counts {counts}")

    def sql(self, statement, table):
        """Runs a statement with the table's name in it."""
        return self.spark.sql(statement.format(f"delta.`{self.path(table)}`")).collect()

    def owners(self, table):
        rows = self.tidegate.lines("read", table)
        return {row["id"]: row.get("owner") for row in rows}

    def apply(self, table, events):
        with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as file:
            file.write("".join(json.dumps(event) + "\n" for event in events))
            file.flush()
            return json.loads(self.tidegate.run("apply", table, file.name, "-o", "json"))

    def check_shared(self, table):
        """Spark writes between batches; afterwards each batch sees what was there before it."""
        upsert = lambda id, seq, owner: {"id": id, "op": "U", "seq": seq, "owner": owner, "balance": "1.00"}
        delete = lambda id, seq: {"id": id, "op": "D", "seq": seq}
        expected = self.owners(table)

        def step(name, statement, changes, events, outcome, may_be_idle=False):
            """A statement of Spark that makes `changes`, then a batch that makes of them `outcome`."""
            before = self.newest(table)
            self.sql(statement, table)
            if self.newest(table) == before and not may_be_idle:
                self.problems.append(f"{table}: {name} did nothing, so nothing was tested")
            self.apply(table, events)
            for own in (changes, outcome):
                expected.update(own)
            rows = {id: owner for id, owner in expected.items() if owner is not None}
            found = self.owners(table)
            self.compared += 1
            if found != rows:
                wrong = {id for id in set(found) | set(rows) if found.get(id) != rows.get(id)}
                shown = {id: (found.get(id), rows.get(id)) for id in sorted(wrong)[:5]}
                self.problems.append(f"{table}, {name}: found and expected differ at {shown}")

        source = "(SELECT explode(array(20, 21, 22, 23, 9000, 9001)) AS id)"
        step(
            "MERGE",
            f"MERGE INTO {{}} t USING {source} s ON t.id = s.id WHEN MATCHED AND s.id = 23 THEN DELETE "
            "WHEN MATCHED THEN UPDATE SET owner = 'merged' "
            "WHEN NOT MATCHED THEN INSERT (id, owner, balance) VALUES (s.id, 'merged', 0)",
            {20: "merged", 21: "merged", 22: "merged", 23: None, 9000: "merged", 9001: "merged"},
            # Late, at the row's own sequence, later; late for a row that Spark deleted; any for one of Spark's.
            [upsert(20, 0, "late"), upsert(21, 1, "z"), upsert(22, 2000, "new"), upsert(23, 0, "late"),
             upsert(9000, -5, "event")],
            {22: "new", 9000: "event"},
        )
        step(
            "INSERT",
            "INSERT INTO {} (id, owner, balance) VALUES (9100, 'inserted', 1), (9101, 'inserted', 2)",
            {9100: "inserted", 9101: "inserted"},
            [upsert(9100, 1, "event"), delete(9001, 1)],
            {9100: "event", 9001: None},
        )
        gone = {id: None for id in range(30, 40)}
        step(
            "DELETE",
            "DELETE FROM {} WHERE id BETWEEN 30 AND 39",
            gone,
            [upsert(30, 0, "late"), upsert(31, 2000, "back")],
            {31: "back"},
        )
        step(
            "UPDATE",
            "UPDATE {} SET owner = 'updated' WHERE id BETWEEN 40 AND 45",
            {id: "updated" for id in range(40, 46)},
            [upsert(40, 0, "late"), upsert(41, 2000, "new")],
            {41: "new"},
        )
        step(
            "OPTIMIZE FULL",
            "OPTIMIZE {} FULL",
            {},
            [upsert(50, 0, "late"), upsert(51, 2000, "new"), delete(52, 2000), upsert(31, 1999, "late")],
            {51: "new", 52: None},
        )
        step(
            "REORG",
            "REORG TABLE {} APPLY (PURGE)",
            {},
            [upsert(60, 0, "late"), upsert(61, 2000, "new"), delete(62, 2000), upsert(52, 1999, "late")],
            {61: "new", 62: None},
            # Spark leaves the one file of a clustered table alone; `check_reorg` has files that it rewrites.
            may_be_idle=True,
        )
        self.check_all_readers(table)
        self.sql("VACUUM {} RETAIN 0 HOURS", table)
        self.apply(table, [upsert(70, 2000, "new"), upsert(32, 0, "late")])
        expected[70] = "new"
        if self.owners(table) != {id: owner for id, owner in expected.items() if owner is not None}:
            self.problems.append(f"{table}: wrong rows after VACUUM")

    def check_reorg(self, table):
        """REORG rewrites files with dead rows; the batch that follows finds every row."""
        before = self.files(table)
        self.sql("REORG TABLE {} APPLY (PURGE)", table)
        if self.files(table) == before:
            self.problems.append(f"{table}: REORG did nothing, so nothing was tested")
        self.apply_another_batch(table, 1)
        self.check_all_readers(table)

    def check_all_readers(self, table):
        """Every version by every reader."""
        self.check_versions(table)
        self.check_feed(table)
        duckdb = other_readers.readers.open_duckdb()
        found = []
        self.compared += other_readers.check_versions(self.tidegate, table, duckdb, found)
        other_readers.check_feed(self.tidegate, table, found)
        self.problems.extend(found)

    def check_far_times(self, table):
        """Spark writes timestamps as INT96; those beyond the reach of nanoseconds stay what they are."""
        far = "9999-12-31T00:00:00Z"
        columns = {"id": "long", "seq": "long", "note": "string", "until": "timestamp", "span": "struct<until:timestamp>"}
        spec = {"name": table, "keys": ["id"], "sequence_by": "seq",
                "schema": [{"name": name, "type": type} for name, type in columns.items()]}
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(spec, file)
            file.flush()
            self.tidegate.run("table", "create", "-f", file.name)
        self.apply(table, [{"id": 1, "seq": 1, "note": "a", "until": far, "span": {"until": far}}])
        expected = self.tidegate.lines("read", table)[0] | {"note": "b"}
        self.sql("UPDATE {} SET note = 'b'", table)
        self.apply(table, [{"id": 2, "seq": 2, "note": "c"}])
        self.compared += 1
        found = next(row for row in self.tidegate.lines("read", table) if row["id"] == 1)
        if found != expected or "9999" not in str(found["until"]):
            self.problems.append(f"{table}: {found}, not {expected}")
        # Not by deltalake, which takes Spark's own file for one of the year 1816.
        self.check_versions(table)

    def check_definitions(self, table):
        """Comments and properties survive, and restores by either engine rewind the hidden state."""
        columns = {"id": "long", "seq": "long", "owner": "string"}
        spec = {"name": table, "keys": ["id"], "sequence_by": "seq", "change_data_feed": True,
                "apply_as_deletes": "owner = 'gone'",
                "schema": [{"name": name, "type": type} for name, type in columns.items()]}
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(spec, file)
            file.flush()
            self.tidegate.run("table", "create", "-f", file.name)

        def apply(seq, owners):
            return self.apply(table, [{"id": id, "seq": seq, "owner": owner} for id, owner in owners.items()])["version"]

        apply(1, {1: "a", 2: "a", 3: "a"})
        self.sql("COMMENT ON TABLE {} IS 'people'", table)
        self.sql("ALTER TABLE {} SET TBLPROPERTIES ('team' = 'crm', 'delta.logRetentionDuration' = '90 days')", table)
        self.sql("ALTER TABLE {} ALTER COLUMN owner COMMENT 'full name'", table)
        good = apply(2, {1: "b"})
        history = self.spark.sql(f"DESCRIBE HISTORY delta.`{self.path(table)}`")
        time = history.where(f"version = {good}").selectExpr("string(timestamp)").first()[0]
        for restore in [
            lambda: self.sql(f"RESTORE TABLE {{}} TO VERSION AS OF {good}", table),
            lambda: self.sql(f"RESTORE TABLE {{}} TO TIMESTAMP AS OF '{time}'", table),
            lambda: self.tidegate.run("restore", table, "--version", str(good)),
        ]:
            apply(900, {1: "bad", 2: "gone"})
            restore()
            apply(3, {1: "c", 2: "c"})
            self.compared += 1
            if self.owners(table) != {1: "c", 2: "c", 3: "a"}:
                self.problems.append(f"{table}: {self.owners(table)} after a restore")
        self.tidegate.run("verify", table, "--index")
        described = str(self.sql("DESCRIBE DETAIL {}", table) + self.sql("DESCRIBE TABLE {}", table))
        self.problems.extend(f"{table}: lost {text!r}" for text in ("people", "crm", "90 days", "full name") if text not in described)
        self.compare(f"{table} after restores", Bag(self.tidegate.table("read", table)), lambda: self.read(table))
        self.check_feed(table)

    def check_layout(self, layout):
        """Spark's filters find each row of a table that is laid out by day, also after it has moved to another."""
        columns = {"id": "string", "seq": "long", "day": "long", "note": "string"}
        schema = [{"name": name, "type": kind} for name, kind in columns.items()]
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump({"name": layout, "keys": ["id"], "sequence_by": "seq", "schema": schema, layout: ["day"]}, file)
            file.flush()
            self.tidegate.run("table", "create", "-f", file.name)
        dice = random.Random(1)
        days = {}
        for seq in range(8):
            moved = {f"key-{number}": dice.randrange(60) for number in range(0, 40_000, 101 - seq if seq else 1)}
            rows = [{"id": key, "seq": seq, "day": day, "note": dice.randbytes(250).hex()} for key, day in moved.items()]
            self.apply(layout, rows)
            days |= moved
        for first, last in [(0, 59), (0, 0), (20, 26)]:
            self.compared += 1
            found = self.sql(f"SELECT id, day FROM {{}} WHERE day BETWEEN {first} AND {last} ORDER BY id", layout)
            if list(map(tuple, found)) != sorted(row for row in days.items() if first <= row[1] <= last):
                self.problems.append(f"{layout}: wrong rows for the days {first} to {last}")

    def check_refused(self, table, reason):
        """A batch is refused with a code and words of the reason, and again because of the quarantine."""
        event = {"id": 1, "op": "U", "seq": 3000, "owner": "x", "balance": "1.00"}
        for code in ("FOREIGN_REWRITE", "QUARANTINED"):
            self.compared += 1
            try:
                self.apply(table, [event])
                self.problems.append(f"{table}: a batch was applied, {code} was expected")
            except Refused as refused:
                if f"error[{code}]" not in str(refused) or reason not in str(refused):
                    self.problems.append(f"{table}: refused with {refused}")

    def check_refusals(self):
        self.sql("OPTIMIZE {} FULL", VACUUMED)
        self.sql("VACUUM {} RETAIN 0 HOURS", VACUUMED)
        self.check_refused(VACUUMED, "cannot be read")
        self.sql("ALTER TABLE {} ADD COLUMNS (extra STRING)", ALTERED)
        self.check_refused(ALTERED, "changed the metadata")


def main(binary, directory):
    tidegate = Tidegate(pathlib.Path(binary), pathlib.Path(directory))
    reference = Reference(start_spark(), tidegate)
    for table in tidegate.tables():
        reference.check_versions(table)
        reference.check_feed(table)
        reference.check_history(table)
        print(f"{table}: {len(tidegate.versions(table))} versions", flush=True)
    reference.check_upkeep(UPKEEP)
    reference.check_shared(SHARED)
    reference.check_reorg(PARTITIONED)
    reference.check_far_times("far_times")
    reference.check_definitions("commented")
    reference.check_layout("partition_by")
    reference.check_layout("cluster_by")
    reference.check_refusals()
    for problem in reference.problems:
        print(problem, file=sys.stderr)
    failed = len(reference.problems)
    print(f"{reference.compared - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
