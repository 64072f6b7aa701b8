"""Every version of random views, three deep, equals DuckDB's result on the input versions that it records."""

import json
import os
import random
import subprocess
import time
from collections import Counter

import pytest
import tidegate
from readers import open_duckdb
from support.sample_seed import SEED
from view_queries import (
    COLUMNS,
    DUCKDB_SETTINGS,
    OPERATORS,
    RECOMPUTED_OPERATORS,
    for_duckdb,
    literals,
    row,
    view_query,
)

TABLES = ["events", "keyed", "bag"]
NAMES = ", ".join(COLUMNS)
SHORT_RETENTION = "delta.deletedFileRetentionDuration = '0 seconds', tidegate.maintenance = manual"
DISTURBANCES = ["kill", "compact", "add column", "vacuum", "restore", "empty"]
# This many consecutive scenarios share the operators among their views.
SHARES = 8
SCENARIOS = range(10 * SHARES if os.environ.get("TIDEGATE_TEST_TIER") == "full" else SHARES)


class Scenario:
    def __init__(self, serve, seed):
        self.serve = serve
        self.rng = random.Random(seed)
        self.duckdb = open_duckdb()
        self.duckdb.execute(DUCKDB_SETTINGS)
        self.views = {}
        self.checked = Counter()
        self.sequence = 0
        self.start()

    def start(self):
        self.node = self.serve()
        self.sql = tidegate.connect(self.node.endpoint).sql
        self.lake = self.node.cwd / "node/lake"

    def commits(self, table):
        return sorted((self.lake / table / "_delta_log").glob("[0-9]" * 20 + ".json"))

    def use(self, table, version):
        """Makes a name mean this version in DuckDB."""
        scan = f"SELECT {NAMES} FROM delta_scan('{self.lake / table}', version => {version})"
        if not self.duckdb.execute(f"FROM duckdb_tables() WHERE table_name = '{table}_{version}'").fetchall():
            self.duckdb.execute(f"CREATE TABLE {table}_{version} AS {scan}")
        self.duckdb.execute(f"CREATE OR REPLACE VIEW {table} AS FROM {table}_{version}")

    def rows(self, query):
        return Counter(self.duckdb.execute(for_duckdb(query)).fetchall())

    def create(self, operators):
        columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
        kinds = {"k": "long", "g": "int", "s": "string", "d": "decimal(18,2)", "f": "double", "seq": "long"}
        schema = [{"name": name, "type": kind} for name, kind in (kinds | {"op": "string"}).items()]
        spec = {"name": "events", "schema": schema, "keys": ["k"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'"}
        self.node.create(spec)
        feed = "delta.enableChangeDataFeed"
        self.sql(f"CREATE TABLE keyed ({columns}, PRIMARY KEY (k)) TBLPROPERTIES ({feed} = true)")
        self.sql(f"CREATE TABLE bag ({columns}) TBLPROPERTIES ({feed} = false, {SHORT_RETENTION})")
        for table in TABLES:
            self.change(table, 14)
            self.use(table, len(self.commits(table)) - 1)
        inputs = TABLES
        for level in range(3):
            others = TABLES + list(self.views)
            inputs = [self.create_view(operator, inputs, others) for operator in operators[level::3]]

    def create_view(self, operator, inputs, others):
        candidates = (view_query(self.rng, operator, inputs, others) for _ in range(1000))
        query = next(query for query in candidates if 0 < self.rows(query).total() < 100)
        name = f"v{len(self.views)}"
        print(name, query)
        self.views[name] = query
        self.sql(f"CREATE MATERIALIZED VIEW {name} REFRESH POLICY INCREMENTAL AS {query}")
        self.use(name, 0)
        return name

    def change(self, table, count):
        rng = self.rng
        rows = [row(rng) for _ in range(count)]
        if table == "events":
            self.sequence += 20
            sequences = rng.sample(range(self.sequence, self.sequence + 30), count)
            events = [new | {"seq": seq, "op": rng.choice("UUUD")} for new, seq in zip(rows, sequences, strict=True)]
            self.node.apply(table, events + events[:1])
            return
        if table == "keyed":
            rows = list({new["k"]: new for new in rows}.values())
            self.sql(f"DELETE FROM keyed WHERE k IN ({', '.join(str(new['k']) for new in rows)}, {rng.randrange(16)})")
        else:
            rows += [rows[0], rows[0] | {"k": None}]
            self.sql(f"DELETE FROM bag WHERE coalesce(k, g) % 4 = {rng.randrange(4)}")
        self.sql(f"INSERT INTO {table} ({NAMES}) VALUES {', '.join(map(literals, rows))}")
        old, new = rng.sample(range(16), 2)
        self.sql(f"UPDATE {table} SET k = {old + new} - k WHERE k IN ({old}, {new})")

    def disturb(self, kind):
        if kind == "kill":
            before = set(self.lake.rglob("*.json"))
            commits = self.rng.randint(1, 10)
            script = "".join(f"REFRESH MATERIALIZED VIEW {name};" for name in self.views)
            with subprocess.Popen([self.node.binary, "sql", "--quiet", script], env=self.node.env) as client:
                while client.poll() is None and len(set(self.lake.rglob("*.json")) - before) < commits:
                    time.sleep(0.02)
                self.node.process.kill()
                self.node.process.wait()
                client.kill()
            self.start()
        elif kind == "compact":
            state = [".".join(path.parent.relative_to(self.lake).parts) for path in self.lake.rglob("_delta_log")]
            for table in TABLES + self.rng.sample(sorted(state), 8):
                self.sql(f"OPTIMIZE `{table.replace('.', '`.`')}` FULL")
        elif kind == "add column":
            for table in TABLES:
                self.sql(f"ALTER TABLE {table} ADD COLUMN extra{len(self.commits(table))} INT")
        elif kind == "vacuum":
            self.sql("OPTIMIZE bag FULL; VACUUM bag")
        elif kind == "restore":
            self.sql(f"RESTORE TABLE keyed TO VERSION AS OF {len(self.commits('keyed')) - 3}")
        elif kind == "empty":
            tables = self.rng.sample(["keyed", "bag"], self.rng.randint(1, 2))
            self.sql(";".join(f"DELETE FROM {table}" for table in tables))
            self.refresh()
            for table in tables:
                self.change(table, 10)

    def check(self):
        """Compares the new versions of all views, and returns the reasons for which any were recomputed."""
        reasons = set()
        for name, query in self.views.items():
            for commit in self.commits(name)[self.checked[name] :]:
                version = int(commit.stem)
                self.checked[name] = version + 1
                self.use(name, version)
                domains = [json.loads(line).get("domainMetadata", {}) for line in commit.read_text().splitlines()]
                stored = [domain["configuration"] for domain in domains if domain.get("domain") == "tidegate.lineage"]
                if not stored:
                    assert self.rows(f"FROM {name}") == self.rows(f"FROM {name}_{version - 1}")
                    continue
                lineage = json.loads(stored[0])
                for table in lineage["inputs"]:
                    self.use(table["name"], table["version"])
                assert self.rows(f"FROM {name}") == self.rows(query), f"{name} version {version}: {query}"
                reasons.add(lineage["refresh"]["recompute_reason"])
                print(name, version, lineage["refresh"]["recompute_reason"])
        return reasons - {None}

    def refresh(self, share=1.0):
        for name in self.views:
            if self.rng.random() < share:
                self.sql(f"REFRESH MATERIALIZED VIEW {name}")


@pytest.mark.filterwarnings("ignore:.*REFRESH POLICY", "ignore:.*VIEW_WAITING")
@pytest.mark.parametrize("number", [pytest.param(0, marks=pytest.mark.core), *SCENARIOS[1:]])
@pytest.mark.background_work
def test_every_version_equals_duckdb(serve, number):
    scenario = Scenario(serve, f"{SEED} {number}")
    rng = scenario.rng
    operators = OPERATORS + RECOMPUTED_OPERATORS
    random.Random(f"{SEED} {number // SHARES}").shuffle(operators)
    scenario.create(operators[number % SHARES :: SHARES])
    assert scenario.check() == {"its table is new"}
    for disturbance in rng.sample([*DISTURBANCES, None], len(DISTURBANCES) + 1):
        for table in rng.sample(TABLES, rng.randint(1, 3)):
            scenario.change(table, rng.randint(1, 4))
        scenario.disturb(disturbance)
        if disturbance == "vacuum":
            scenario.refresh()
            assert scenario.check() <= {"the changes of an input have expired"}
        else:
            scenario.change(rng.choice(TABLES), 2)
            scenario.refresh(share=0.85)
            assert scenario.check() == set()

    # A view that stopped following its inputs would still match the versions that it records.
    scenario.refresh()
    assert scenario.check() == set()
    for table in [*TABLES, *scenario.views]:
        scenario.use(table, len(scenario.commits(table)) - 1)
    for name, query in scenario.views.items():
        assert scenario.rows(f"FROM {name}") == scenario.rows(query), query
        selected = Counter(tuple(values.values()) for values in scenario.sql(query).to_pylist())
        assert selected == scenario.rows(query), query
