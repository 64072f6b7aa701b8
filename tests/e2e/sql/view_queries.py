"""Random queries and changes, for plain `SELECT` and for materialized views.

Every relation has the columns of `COLUMNS`, so operators nest freely. Doubles are multiples of 1/4, whose sums are
exact in any order. The SQL is valid in Tidegate, and in DuckDB after `for_duckdb`.
"""

import random
import re

COLUMNS = {"k": "BIGINT", "g": "INT", "s": "STRING", "d": "DECIMAL(18, 2)", "f": "DOUBLE"}
FILTERS = ["g > 0", "s <> 'a' OR d IS NULL", "k % 3 <> 1", "f IS NOT NULL", "d BETWEEN -20 AND 70"]
JOIN_KEYS = ["l.k = r.k", "l.g = r.k", "l.k = r.g", "l.k + 1 = r.k", "l.g = r.g AND l.s = r.s"]
JOIN_KEYS += ["l.k = r.k AND l.d < r.d", "(l.g IS NOT DISTINCT FROM r.g) AND (l.s IS NOT DISTINCT FROM r.s)"]
MEASURES = {
    "k": ["count(*)", "count(DISTINCT s)", "sum(g)", "max(k)", "sum(DISTINCT g)", "count(*) FILTER (WHERE g > 1)"],
    "g": ["count(d)", "count(DISTINCT k)", "min(g)", "count(DISTINCT f)", "count(DISTINCT g) FILTER (WHERE d > 0)"],
    "s": ["min(s)", "max(s)", "'a'"],
    "d": ["sum(d)", "max(d) - min(d)", "sum(CAST(d AS DECIMAL(36, 2)))", "avg(d) * count(d)", "sum(d + 1)"],
    "f": ["sum(f)", "floor(avg(f) * 4) / 4", "floor(avg(k))", "min(f)", "max(f)", "floor(avg(DISTINCT f))"],
}
# These cannot be merged from changes, so a refresh recomputes their groups.
HOLISTIC_MEASURES = {
    "k": ["bit_xor(k)", "bit_or(k)", "size(collect_set(g))"],
    "g": ["bool_and(g > 0)", "bool_or(s = 'a')", "bit_and(g)", "count(*)"],
    "s": ["max_by(s, s)", "min(s)"],
    "d": ["sum(d)", "min_by(d, d)"],
    "f": ["floor(median(f) * 4) / 4", "floor(stddev_samp(f) + 0.0123)", "floor(var_pop(f % 8) + 0.0123)"],
}
GROUPS = [["g"], ["k"], ["s"], ["g", "s"], ["f"], ["d"]]
GROUPING_SETS = ["ROLLUP (g, s)", "CUBE (g, s)", "GROUPING SETS ((g), (s))", "g, ROLLUP (s)"]
GROUPING_SETS += ["GROUPING SETS ((g, s), (g), (g), ())"]
CORRELATIONS = ["l.k = r.k", "l.g = r.g", "l.g = r.k", "l.g = r.g AND l.s = r.s"]
RESIDUALS = ["", "", " AND l.d < r.d", " AND l.f <> r.f", " AND r.f > 0", " AND l.f > 0"]
SCALARS = ["max(r.g)", "min(r.k)", "count(*)", "count(r.s) + 1", "floor(avg(r.k))", "coalesce(sum(r.g), 2)"]
ORDER = ", ".join(f"{name} NULLS FIRST" for name in COLUMNS)
WINDOWS = ["row_number() OVER ({} ORDER BY " + ORDER + ")", "rank() OVER ({} ORDER BY d NULLS LAST)"]
WINDOWS += ["sum(g) OVER ({})", "lag(k) OVER ({} ORDER BY " + ORDER + ")"]
JOINS = ["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]
SET_OPERATORS = ["UNION", "EXCEPT", "INTERSECT", "EXCEPT ALL", "INTERSECT ALL"]
# A view refreshes incrementally however these are nested.
OPERATORS = ["filter", "project", "union", "explode", "distinct", "group", "total", "window", "latest", *JOINS]
OPERATORS += ["LEFT SEMI JOIN", "LEFT ANTI JOIN", "exists", "in", "not in", "scalar", "correlated scalar"]
OPERATORS += ["holistic", "grouping sets", "exploded groups", "joined groups", "keys", "hidden groups", *SET_OPERATORS]
# A view recomputes these, from its stored groups if their inputs are aggregates.
RECOMPUTED_OPERATORS = ["top", "running total", "inequality join"]
ALL_OPERATORS = [*OPERATORS, *RECOMPUTED_OPERATORS, "nested condition"]
# DuckDB 1.5 drops a left join on a group's key even after `unnest` has repeated that key.
DUCKDB_SETTINGS = "SET threads = 1; SET disabled_optimizers = 'join_elimination'"


def for_duckdb(query: str) -> str:
    query = re.sub(r"LATERAL VIEW (explode\(array\([^()]*\)\)) e AS n", r", \1 e(n)", query)
    query = re.sub(r"LEFT (SEMI|ANTI)", r"\1", query)
    query = query.replace("size(collect_set(g))", "count(DISTINCT g)")
    return query.replace("explode(array(", "unnest(list_value(")


def select(**values: str) -> str:
    items = (f"CAST({values[name]} AS {kind}) AS {name}" if name in values else name for name, kind in COLUMNS.items())
    return "SELECT " + ", ".join(items)


def only(names: list[str], **values: str) -> str:
    """Selects these columns and values, and constants in place of the others."""
    return select(**{name: "'1'" for name in COLUMNS if name not in names} | values)


def measures(rng: random.Random, groups: list[str], choices: dict[str, list[str]] = MEASURES) -> dict[str, str]:
    return {name: rng.choice(choices[name]) for name in COLUMNS if name not in groups}


def condition(rng: random.Random, operator: str, relation: str) -> str:
    """A test of the row `l` by a subquery."""
    correlation = rng.choice(CORRELATIONS)
    own_filter = rng.choice(["", "", " WHERE r.g > 1", " WHERE r.k < 3", " WHERE r.f > 1"])
    value = f"l.{rng.choice('kg')}"
    comparison = f"{value} {rng.choice(['<', '=', '>='])} (SELECT {rng.choice(SCALARS)} FROM {relation} r"
    members = f"(SELECT r.{rng.choice('kg')} FROM {relation} r"
    match operator:
        case "exists":
            negation = rng.choice(["", "NOT "])
            return f"{negation}EXISTS (SELECT 1 FROM {relation} r WHERE {correlation}{rng.choice(RESIDUALS)})"
        case "in":
            return f"{value} IN {members}{rng.choice([own_filter, ' WHERE l.s = r.s'])})"
        case "not in":
            return f"{value} NOT IN {members}{own_filter})"
        case "correlated not in":
            return f"{value} NOT IN {members} WHERE {rng.choice(['l.s = r.s', 'l.d < r.d'])})"
        case "scalar":
            return f"{comparison}{own_filter})"
        case "correlated scalar":
            return f"{comparison} WHERE {correlation})"
        case _:
            inner = rng.choice(["exists", "in", "not in", "correlated not in", "scalar", "correlated scalar"])
            form = rng.choice(["{}", "NOT ({})", "{} OR l.f > 1", "NOT ({} AND l.f > 0)"])
            return form.format(condition(rng, inner, relation))


def query(rng: random.Random, operator: str, first: str, second: str) -> str:
    """Applies an operator to one or both relations."""
    partition = "PARTITION BY " + rng.choice(["k", "g", "g, s", "k % 4"])
    key = rng.choice("ggk")
    match operator:
        case "filter":
            return f"{select()} FROM {first} t WHERE {rng.choice(FILTERS)}"
        case "project":
            values = select(g="coalesce(g, k % 4)", s="CASE WHEN f > 0 THEN s ELSE 'b' END", d="d * 2")
            return f"{values} FROM {first} t"
        case "union":
            constant = select(k="1", g="NULL", s="'a'", d="2", f="0.5")
            extra = rng.choice(["", f" UNION ALL {constant}"])
            return f"{select()} FROM {first} t UNION ALL {select()} FROM {second} u{extra}"
        case "explode":
            return f"SELECT k, explode(array(g, 1)) AS g, s, d, f FROM {first} t"
        case "distinct":
            return select(k="k % 3", d="1").replace("SELECT", "SELECT DISTINCT") + f" FROM {first} t"
        case "keys":
            return f"{only([key])} FROM (SELECT DISTINCT {key} FROM {first} t) u"
        case "hidden groups":
            return f"{only([], d='count(*)')} FROM {first} t GROUP BY {rng.choice(['g, k', 'g, s', 'k, f'])}"
        case "exploded groups":
            values = select(**measures(rng, ["g"]) | {"k": "0"})
            generated = values.replace("CAST(0 AS BIGINT)", "explode(array(min(k), max(k), count(*)))")
            lateral = f"({values} FROM {first} t GROUP BY g) u LATERAL VIEW explode(array(g, 1, 2)) e AS n"
            return rng.choice([f"{generated} FROM {first} t GROUP BY g", f"{select(k='n')} FROM {lateral}"])
        case "joined groups":
            keys = f"(SELECT DISTINCT {rng.choice(['g', 'coalesce(g, 0)'])} AS g FROM {first} t) l"
            joined = f"{keys} {rng.choice(JOINS)} {second} r ON l.g = r.g"
            return f"SELECT r.k, l.g, max(s) AS s, min(d) AS d, sum(f) AS f FROM {joined} GROUP BY l.g, r.k"
        case "grouping sets":
            values = measures(rng, ["g", "s"]) | rng.choice([{}, {"k": "grouping(g) * 2 + grouping(s)"}])
            return f"{select(**values)} FROM {first} t GROUP BY {rng.choice(GROUPING_SETS)}"
        case "group" | "total" | "holistic":
            groups = [] if operator == "total" else rng.choice(GROUPS)
            values = select(**measures(rng, groups, HOLISTIC_MEASURES if operator == "holistic" else MEASURES))
            having = rng.choice(["", "", " HAVING count(*) > 1"])
            return f"{values} FROM {first} t" + (f" GROUP BY {', '.join(groups)}{having}" if groups else "")
        case "window":
            window = rng.choice(WINDOWS).format(partition)
            return f"{select(k='w')} FROM ({select()}, {window} AS w FROM {first} t) u"
        case "latest":
            return f"{select()} FROM {first} t QUALIFY {WINDOWS[0].format(partition)} = 1"
        case "top":
            order = [f"{name} DESC NULLS LAST" for name in dict.fromkeys([key, *COLUMNS])]
            return f"{select()} FROM {first} t ORDER BY {', '.join(order)} LIMIT {rng.randint(1, 7)}"
        case "running total":
            window = f"count(*) OVER (ORDER BY {key} NULLS FIRST)"
            return f"{select(d='w')} FROM ({select()}, {window} AS w FROM {first} t) u"
        case "inequality join":
            return f"SELECT l.k, r.g, l.s, r.d, l.f FROM {first} l {rng.choice(JOINS)} {second} r ON l.k < r.g"
        case "LEFT SEMI JOIN" | "LEFT ANTI JOIN":
            return f"{select()} FROM {first} l {operator} {second} r ON {rng.choice(JOIN_KEYS)}"
        case "scalar" | "correlated scalar" if rng.random() < 0.4:
            where = "" if operator == "scalar" else f" WHERE {rng.choice(CORRELATIONS)}"
            return select(d=f"(SELECT {rng.choice(SCALARS)} FROM {second} r{where})") + f" FROM {first} l"
        case _ if operator in SET_OPERATORS:
            values = only(rng.choice([*GROUPS, list(COLUMNS)]))
            return f"{values} FROM {first} t {operator} {values} FROM {second} u"
        case _ if operator in JOINS:
            sides = rng.choice(["lr", "lr", "l", "r"])
            values = ", ".join(f"{rng.choice(sides)}.{name}" for name in COLUMNS)
            on = rng.choice([*JOIN_KEYS, "l.g = r.g"]) + rng.choice(["", rng.choice(RESIDUALS)])
            return f"SELECT {values} FROM {first} l {operator} {second} r ON {on}"
        case _:
            return f"{select()} FROM {first} l WHERE {condition(rng, operator, second)}"


def nested_query(
    rng: random.Random, operator: str, inputs: list[str], others: list[str], below: list[str] = OPERATORS
) -> str:
    """An operator over up to two more levels of operators. It reads at least one of `inputs`."""

    def relation(names: list[str], depth: int) -> str:
        if depth == 0 or rng.random() < 0.4:
            return rng.choice(names)
        return f"({query(rng, rng.choice(below), relation(names, depth - 1), rng.choice(others))})"

    return query(rng, operator, relation(inputs, 2), relation(others, 1))


def view_query(rng: random.Random, operator: str, inputs: list[str], others: list[str]) -> str:
    """A nested query that a view must refresh incrementally."""
    if operator in RECOMPUTED_OPERATORS:
        first, second = (f"({nested_query(rng, 'group', names, others)})" for names in (inputs, others))
        return query(rng, operator, first, second)
    return nested_query(rng, operator, inputs, others)


def row(rng: random.Random) -> dict[str, object]:
    values = {
        "g": rng.randrange(4),
        "s": rng.choice(["a", "b", ""]),
        "d": rng.randrange(-3000, 9000, 997) / 100,
        "f": rng.randrange(-6, 9) / 4,
    }
    return {"k": rng.randrange(16)} | {name: None if rng.random() < 0.2 else value for name, value in values.items()}


def literals(values: dict[str, object]) -> str:
    return "(" + ", ".join("NULL" if value is None else repr(value) for value in values.values()) + ")"
