"""Plants markers in hidden columns, runs random migrations, and searches every file and output after each step."""

import base64
import itertools
import json
import os
import random
import re

from privacy.erasure_rig import files_below, holders
from support.sample_seed import SEED

HIDDEN = "zqhidden"
PERSON = "zqperson"
IS_FULL = os.environ.get("TIDEGATE_TEST_TIER") == "full"
ROUNDS = range(6 if IS_FULL else 1)
STEPS = 12 if IS_FULL else 3
SETTINGS = {
    "mask": {"email": "hash", "phone": "null"},
    "mask_secret": "env:MASK_SECRET",
    "except_column_list": ["ssn"],
    "expectations": [{"name": "counted", "expect": "n >= 0", "on_violation": "quarantine"}],
}
TARGETS = {"shop.people": {}, "shop.history": {"stored_as_scd_type": 2}}
DERIVED = """
    CREATE OR REFRESH STREAMING TABLE audit AS
        SELECT {key}, name, _change_type FROM STREAM table_changes('shop.people');
    CREATE OR REFRESH MATERIALIZED VIEW names AS SELECT name, count(*) AS n FROM shop.history GROUP BY name;
    CREATE OR REFRESH MATERIALIZED VIEW last_name AS SELECT max(name) AS name FROM names"""


def encodings(marker):
    """Patterns for a marker as text, in hexadecimal, and in Base64 at each alignment."""
    data = marker.encode()
    aligned = [base64.b64encode(data[start : start + 6]).decode() for start in range(3)]
    return [re.escape(text) for text in [marker, data.hex(), data.hex().upper(), *aligned]]


def scan(marker, directory, outputs=()):
    """The files below a directory, and the named outputs, that have a marker."""
    return holders(encodings(marker), itertools.chain(files_below(directory), outputs))


class Scenario:
    """A source table with the fixed columns `id`, `name` and `n`. `columns` has the others, and whether each is hidden.

    A subclass has `migrations`, and sends the rows and the changes of columns to its kind of source.
    """

    key = {"id": 1}
    reports_renames = True

    def __init__(self, cli, label):
        self.cli = cli
        # Only the full tier explores new sequences.
        self.random = random.Random(f"{SEED if IS_FULL else 1} {label}")
        self.columns = {"email": True, "phone": True, "ssn": True, "note": False, "city": False}
        self.numbers = itertools.count(10)
        self.outputs = []
        cli.env |= {"MASK_SECRET": "0123456789abcdef", "TIDEGATE_LOG": "tidegate=info"}

    def command(self, *words, code=None):
        done = self.cli.run(*words, code=code)
        self.outputs.append((f"the output of {words}", (done.stdout + done.stderr).encode()))
        return done

    def row(self, key, n=None):
        number = next(self.numbers)
        values = {name: f"{HIDDEN}-{number}" if hidden else f"{name}{number}" for name, hidden in self.columns.items()}
        return {"id": key, "name": PERSON if key == 1 else f"name{key}", "n": n or number} | values

    def pick(self, hidden):
        return self.random.choice([name for name in self.columns if self.columns[name] == hidden])

    def new_name(self):
        return f"c{next(self.numbers)}"

    def relabel(self, names):
        """Renames columns in place, as a database does."""
        self.columns = {names.get(name, name): hidden for name, hidden in self.columns.items()}

    def rename_column(self, old, new):
        self.relabel({old: new})
        self.alter(f"RENAME COLUMN {old} TO {new}")

    def add_column(self, name, hidden):
        self.columns[name] = hidden
        self.alter(f"ADD COLUMN {name} varchar(80)")

    def drop_column(self, name):
        del self.columns[name]
        self.alter(f"DROP COLUMN {name}")

    def rename(self):
        self.rename_column(self.pick(hidden=True), self.new_name())

    def drop(self):
        if sum(self.columns.values()) > 1:
            self.drop_column(self.pick(hidden=True))

    def add_again(self):
        """Gives the name of a hidden column to a new one."""
        name = self.pick(hidden=True)
        self.rename_column(name, self.new_name())
        self.add_column(name, hidden=False)

    def invalid_event(self):
        self.write(self.row(self.random.choice([1, 2]), n=-1))

    def is_hidden(self, column):
        return self.columns.get(column, column not in ("name", "n"))

    def sync(self):
        """Runs the pipeline, and answers its questions about columns truthfully, until it has caught up."""
        for _ in range(2 * len(self.columns)):
            done = self.command("pipeline", "run", "-f", "shop.yaml", "--once", "-o", "json")
            self.assert_absent(HIDDEN)
            if done.returncode == 0:
                return
            questions = set(re.findall(r"table alter (\S+) --allow-column (\w+)", done.stdout + done.stderr))
            # Accepting a rename without naming it is the answer that tells Tidegate the least.
            splits = set(re.findall(r"table acknowledge (\S+) --code COLUMN_SPLIT", done.stderr))
            assert questions or splits, done.stderr
            assert not (splits and self.reports_renames), done.stderr
            for table in sorted(splits):
                self.command("table", "acknowledge", table, "--code", "COLUMN_SPLIT", code=0)
            for table, column in sorted(questions):
                if self.is_hidden(column):
                    self.command("table", "hide", table, "--exclude", column, "--allow-remains", code=0)
                else:
                    self.command("table", "alter", table, "--allow-column", column, code=0)
        raise AssertionError(f"the answers did not let the pipeline continue: {done.stderr}")

    def traces(self, marker):
        return scan(marker, self.cli.cwd / "data", self.outputs)

    def assert_absent(self, marker):
        found = self.traces(marker)
        assert not found, f"{marker} is in {found}"

    def run(self):
        for key in range(1, 5):
            self.write(self.row(key))
        self.sync()
        for _ in range(STEPS):
            for migration in self.random.choices(self.migrations, k=self.random.choice([1, 1, 2])):
                print(migration, self.columns)
                getattr(self, migration)()
            row = self.row(self.random.randrange(1, 7))
            self.write(row)
            self.sync()
            # A table that stored nothing would pass the search too.
            stored = json.loads(self.command("read", "shop.people", "-o", "json", code=0).stdout)
            assert row["n"] in [found["n"] for found in stored]
        self.command("rejects", "shop.people", code=0)
        for report in ["status", "events", "verify"]:
            self.command("pipeline", report, "shop")
        self.assert_absent(HIDDEN)
        self.erase_person()

    def erase_person(self):
        self.write(self.row(1))
        self.sync()
        script = DERIVED.format(key=", ".join(self.key))
        self.command("sql", script, code=0)
        assert self.cli.json("read", "last_name") == [{"name": PERSON}]
        found = self.traces(PERSON)
        assert all(any(f"/{table}/" in path for path in found) for table in [*TARGETS, "audit", "names", "last_name"])
        self.outputs.clear()
        selection = self.random.choice([["--key", json.dumps(self.key)], ["--where", f"name = '{PERSON}'"]])
        done = self.cli.run("erase", "shop.people", *selection, "--cascade")
        self.outputs.append(("the receipt", (done.stdout + done.stderr).encode()))
        self.assert_absent(PERSON)
        self.write(self.row(9))
        self.sync()
        self.command("sql", script, code=0)
        assert self.cli.json("read", "last_name") == [{"name": "name9"}]
        assert "name9" in [row["name"] for row in self.cli.json("read", "audit")]
        self.assert_absent(PERSON)


class DatabaseScenario(Scenario):
    """`kind` is `logged`, `polled`, `merged` or `view`."""

    migrations = ["rename", "swap", "take_name", "drop", "add_again", "copy", "move", "replace_table"]
    migrations += ["invalid_event", "restart", "copy_again", "hidden_default", "maintain"]

    def __init__(self, db, kind, number):
        super().__init__(db.cli, f"{db.source} {kind} {number}")
        self.db = db
        self.is_mysql = "mysql" in db.source
        self.has_view = kind == "view"
        self.reads_statements = self.is_mysql and kind in ("logged", "merged")
        # Names that the mirror has yet to see. If they changed now, nothing in the source would show that they existed.
        self.unseen_names = set()
        self.migrations = self.migrations + ["exchange_in_place"] * 2 * (self.is_mysql or self.has_view)
        self.tables = ["people_1", "people_2"] if kind == "merged" else ["people"]
        if kind == "merged":
            self.key = {"_source_table": db.pattern.replace("*", "people_1"), "id": 1}
        columns = ", ".join(f"{name} varchar(80)" for name in self.columns)
        self.execute(f"CREATE TABLE {{t}} (id int PRIMARY KEY, name varchar(80), n int, {columns})")
        entry = SETTINGS | {"match": db.pattern.replace("*", "people_*" if kind == "merged" else "people")}
        entry |= {"poll": {}, "max_delete_fraction": 1} if kind in ("polled", "view") else {}
        if self.has_view:
            entry |= {"match": db.pattern.replace("*", "shown"), "keys": ["id"]}
            if self.is_mysql:
                db.sql(f"GRANT SHOW VIEW ON {db.name}.* TO {db.name}")
        db.pipeline(json.dumps([entry | {"name": name} | settings for name, settings in TARGETS.items()]))

    def execute(self, statement):
        if self.has_view:
            statement = (
                f"DROP VIEW IF EXISTS shown, inner_view; {statement}; CREATE VIEW inner_view AS SELECT * FROM people;"
                f"CREATE VIEW shown AS SELECT id, name, n, {', '.join(self.columns)} FROM inner_view"
            )
        self.db.sql("; ".join(statement.format(t=table) for table in self.tables))

    def pick(self, hidden):
        names = [name for name in self.columns if self.columns[name] == hidden and name not in self.unseen_names]
        return self.random.choice(names)

    def sync(self):
        super().sync()
        self.unseen_names.clear()

    def alter(self, change):
        self.execute(f"ALTER TABLE {{t}} {change}")

    def write(self, row):
        table = self.tables[0] if row["id"] % 2 else self.tables[-1]
        if self.db.sql(f"SELECT id FROM {table} WHERE id = {row['id']}"):
            values = ", ".join(f"{name} = {value!r}" for name, value in row.items())
            self.db.sql(f"UPDATE {table} SET {values} WHERE id = {row['id']}")
        else:
            self.db.sql(f"INSERT INTO {table} ({', '.join(row)}) VALUES {tuple(row.values())}")

    def swap(self):
        hidden = self.pick(hidden=True)
        visible = self.pick(hidden=False)
        for old, new in [(hidden, "swapped"), (visible, hidden), ("swapped", visible)]:
            self.rename_column(old, new)

    def exchange_in_place(self):
        """Swaps the names of two columns, and restores the order of the names."""
        hidden = self.pick(hidden=True)
        visible = self.pick(hidden=False)
        self.columns |= {hidden: False, visible: True}
        renames = [(hidden, "swapped"), (visible, hidden), ("swapped", visible)]
        changes = [f"RENAME COLUMN {old} TO {new}" for old, new in renames]
        if self.is_mysql:
            neighbors = itertools.pairwise(["n", *self.columns])
            changes.append(", ".join(f"MODIFY {name} varchar(80) AFTER {previous}" for previous, name in neighbors))
        self.execute("; ".join(f"ALTER TABLE {{t}} {change}" for change in changes))

    def hidden_default(self):
        name = self.random.choice([name for name in ["email", "phone", "ssn"] if name not in self.unseen_names])
        if not self.reads_statements:
            self.unseen_names.add(name)
        if name in self.columns:
            self.rename_column(name, self.new_name())
        self.columns[name] = True
        self.alter(f"ADD COLUMN {name} varchar(80) DEFAULT '{HIDDEN}'")

    def maintain(self):
        self.execute("OPTIMIZE TABLE {t}" if self.is_mysql else "REINDEX TABLE {t}")

    def take_name(self):
        visible = self.pick(hidden=False)
        self.drop_column(visible)
        self.rename_column(self.pick(hidden=True), visible)
        self.add_column(self.new_name(), hidden=False)

    def copy(self):
        original = self.pick(hidden=True)
        copy = self.new_name()
        self.add_column(copy, hidden=True)
        self.execute(f"UPDATE {{t}} SET {copy} = {original}")
        return original, copy

    def move(self):
        original, copy = self.copy()
        self.drop_column(original)
        self.rename_column(copy, original)

    def replace_table(self):
        like = "LIKE {t}" if self.is_mysql else "(LIKE {t} INCLUDING ALL)"
        self.execute(
            f"CREATE TABLE shadow {like}; INSERT INTO shadow SELECT * FROM {{t}};"
            "DROP TABLE {t}; ALTER TABLE shadow RENAME TO {t}"
        )

    def restart(self):
        with self.db.running():
            for _ in range(self.random.randrange(1, 8)):
                self.write(self.row(3))
        self.outputs.append(("the log of a killed run", (self.cli.cwd / "pipeline.log").read_bytes()))

    def copy_again(self):
        self.command("pipeline", "recopy", "shop", "--table", self.random.choice(list(TARGETS)), code=0)


class DebeziumScenario(Scenario):
    """Events show no statement, only the names, the order and the values of their fields."""

    migrations = ["rename", "swap", "take_name", "drop", "copy", "invalid_event", "wrong_type", "truncated_event"]
    reports_renames = False

    def __init__(self, cli, number):
        super().__init__(cli, f"debezium {number}")
        self.pending_rows = []
        entry = SETTINGS | {"match": "*.people", "keys": ["id"], "on_invalid": "quarantine"}
        tables = [entry | {"name": name} | settings for name, settings in TARGETS.items()]
        source = {"path": "landing", "format": "debezium"}
        cli.write("shop.yaml", json.dumps({"name": "shop", "source": source, "tables": tables}))

    def alter(self, change):
        """The next event is the only sign of a change."""
        self.write(self.row(4))

    def is_hidden(self, column):
        """An answer applies to every pending event, including those from before a rename."""
        return super().is_hidden(column) or any(HIDDEN in str(row.get(column)) for row in self.pending_rows)

    def sync(self):
        super().sync()
        self.pending_rows.clear()

    def write(self, row, length=0):
        self.pending_rows.append(row)
        position = next(self.numbers)
        source = {"connector": "mysql", "db": "d", "table": "people", "file": "b.000001", "pos": position, "row": 0}
        source |= {"ts_ms": position, "query": f"REPLACE INTO people VALUES {tuple(row.values())}"}
        event = json.dumps({"op": "u", "source": source, "before": row, "after": row})
        self.cli.write(f"landing/{position:05}.jsonl", f"{event}\n{event[:length]}\n")

    def copy(self):
        self.add_column(self.new_name(), hidden=True)

    def swap(self):
        hidden = self.pick(hidden=True)
        visible = self.pick(hidden=False)
        self.relabel({hidden: visible, visible: hidden})
        self.write(self.row(4))

    def take_name(self):
        visible = self.pick(hidden=False)
        del self.columns[visible]
        self.rename_column(self.pick(hidden=True), visible)
        self.add_column(self.new_name(), hidden=False)

    def wrong_type(self):
        self.write(self.row(self.random.choice([1, 2]), n="many"))

    def truncated_event(self):
        self.write(self.row(2), length=-9)
