"""Seeded filters over a column of each type, compared with the database's own `SELECT`.

One filter holds many conditions, as in `(probe = 0 AND c4 < 'b') OR (probe = 1 AND ...)`. Each has its own rows.
"""

import json
import random
from dataclasses import dataclass, field

import pytest

from support.mirror import Mirror
from support.sample_seed import SEED

SLOW_ROUNDS = 12
# Round 0 is shorter, and always has the same filters.
ROUNDS = [0, *(pytest.param(number + 1, marks=pytest.mark.slow) for number in range(SLOW_ROUNDS))]
CONDITIONS_PER_FILTER = 40
ROWS_PER_PROBE = 100

# `{c}` is the column, and `{a}` and `{b}` are constants. These mean the same in the filter and in both databases.
NULL_TESTS = ["{c} IS NULL", "{c} IS NOT NULL"]
COMPARISONS = [f"{{c}} {operator} {{a}}" for operator in ["=", "<>", "<", ">="]] + ["{a} < {c}", "NOT ({c} <= {a})"]
LISTS = ["{c} IN ({a}, {b})", "{c} NOT IN ({a}, {b})", "{c} BETWEEN {a} AND {b}"]
ORDERED = [*NULL_TESTS, *COMPARISONS, *LISTS, "CASE WHEN {c} > {a} THEN 1 ELSE 0 END = 1"]
NUMBER = [*ORDERED, "{c} * 2 + 1 > {a}", "abs({c}) >= {a}", "-{c} < {a}", "coalesce({c}, 0) <= {a}"]
TEXT = [*ORDERED, "{c} LIKE 'p%'", "{c} NOT LIKE '_a_d'", "coalesce({c}, {a}) = {b}", "nullif({c}, {a}) IS NULL"]
TEXT += ["substr({c}, 1, 4) = {a}", "substr({c}, 2, 9) < {a}", "char_length({c}) = 4"]
TEXT += ["CAST({c} AS char(4)) = {a}", "CAST({c} AS char(6)) < {a}"]
LOCAL_FUNCTIONS = ("substr", "char_length")


def quoted(*texts: str) -> list[str]:
    return ["'" + text.replace("'", "''") + "'" for text in texts]


ASCII_WORDS = quoted("paid", "Paid", "PAID", "paid ", "", "Zoo", "it's", "a10", "a9", "strasse")
WORDS = ASCII_WORDS + quoted("páid", "straße", "Örn")


@dataclass
class Column:
    type: str
    values: list[str]
    # Further constants for the conditions.
    constants: list[str] = field(default_factory=list)
    templates: list[str] = field(default_factory=ORDERED.copy)


@dataclass
class Probe:
    column: int
    condition: str


def choose_probes(columns: list[Column], rng: random.Random, count: int) -> list[Probe]:
    probes = []
    for number, column in enumerate(columns):
        for template in rng.sample(column.templates, min(len(column.templates), count)):
            a, b = rng.choices(column.values + column.constants, k=2)
            probes.append(Probe(number, template.format(c=f"c{number}", a=a, b=b)))
    # `verify` has the database select the rows of the filters without such functions.
    return sorted(probes, key=lambda probe: probe.condition.startswith(LOCAL_FUNCTIONS))


def writes(columns: list[Column], probes: list[Probe], shift: int) -> str:
    """Inserts each value of each probe's column, or with a `shift` gives each row another value."""
    statements = []
    for number, probe in enumerate(probes):
        values = [*columns[probe.column].values, "NULL"]
        for key, value in enumerate(values[shift:] + values[:shift], number * ROWS_PER_PROBE):
            insert = f"INSERT INTO t (id, probe, c{probe.column}) VALUES ({key}, {number}, {value});"
            statements.append(f"UPDATE t SET c{probe.column} = {value} WHERE id = {key};" if shift else insert)
    return "\n".join(["BEGIN;", *statements, "COMMIT;"])


def assert_filters_match(db: Mirror, columns: list[Column], round_number: int, session: str = "") -> None:
    """Copies and then changes rows, in tables that follow the log, are merged or are polled."""
    rng = random.Random(f"{SEED} {round_number}" if round_number else 0)
    probes = choose_probes(columns, rng, 4 if round_number else 1)
    definitions = ", ".join(f"c{number} {column.type}" for number, column in enumerate(columns))
    db.sql(f"{session} CREATE TABLE t (id int PRIMARY KEY, probe int, {definitions})")
    conditions = [f"(probe = {number} AND {probe.condition})" for number, probe in enumerate(probes)]
    entries = []
    for start in range(0, len(probes), CONDITIONS_PER_FILTER):
        entry = {
            "match": db.pattern.replace("*", "t"),
            "column_list": ["id"],
            "dialect": rng.choice(["legacy", "spark"]),
        }
        entry["filter"] = " OR ".join(conditions[start : start + CONDITIONS_PER_FILTER])
        if entry["dialect"] == "spark":
            entry["filter"] = entry["filter"].replace("\\", "\\\\")
        entries.append(entry | {"name": f"shop.logged_{start}", "merge": rng.random() < 0.3})
        entries.append(entry | {"name": f"shop.polled_{start}", "poll": {}})
    db.pipeline(json.dumps(entries, ensure_ascii=False))
    for shift in (0, 1):
        db.sql(session + writes(columns, probes, shift))
        assert "INEXACT_FILTER" not in db.sync()
        selects = "".join(f"SELECT id FROM t WHERE {condition};" for condition in conditions)
        expected = set(map(int, db.sql(session + selects).split()))
        for kind in ("logged", "polled"):
            query = " UNION ALL ".join(f"SELECT id FROM {entry['name']}" for entry in entries if kind in entry["name"])
            found = {row["id"] for row in db.cli.json("sql", query)}
            wrong = [(probes[key // ROWS_PER_PROBE], key) for key in sorted(found ^ expected)]
            details = [f"{columns[probe.column].type}: {probe.condition}: row {key}" for probe, key in wrong]
            assert not wrong, f"{kind}, shift {shift}:\n" + "\n".join(details)
    assert not [entry["name"] for entry in entries if "INEXACT_FILTER" in db.warnings(entry["name"])]
    db.cli.run("pipeline", "verify", "shop")


def assert_text_conditions_match(db: Mirror, conditions: dict[str, list[str]], session: str = "") -> None:
    """Tests every condition, on a column of the type that is its key."""
    columns = [Column(name, ASCII_WORDS, [], [text]) for name, texts in conditions.items() for text in texts]
    assert_filters_match(db, columns, 0, session)


def ids(db: Mirror, table: str) -> list[int]:
    return sorted(row["id"] for row in db.cli.rows(f"shop.{table}"))
