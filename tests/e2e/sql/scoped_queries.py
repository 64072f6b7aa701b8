"""Random statements in the shapes that optimizers get wrong: correlated subqueries, constants, totals and offsets.

Every relation has the columns of `view_queries.COLUMNS`, and any part may use the rows of the queries around it. Each
statement has one right result: limits sort by all columns, and a scalar subquery has at most one row. The SQL is valid
in Tidegate, and in DuckDB after `view_queries.for_duckdb`.
"""

import itertools
import random

from view_queries import COLUMNS, JOINS, SET_OPERATORS, select

COMPARISONS = ["=", "=", "=", "<", ">=", "<>", "IS NOT DISTINCT FROM"]
# DuckDB loses rows in a correlated subquery if a grouping set is repeated.
GROUPINGS = ["g", "g", "g, s", "ROLLUP (g)", "CUBE (g, s)", "GROUPING SETS ((g), ())", "s, ROLLUP (g)"]


class Statements:
    """`rows` is always the list of aliases whose columns are in scope, the nearest last."""

    def __init__(self, rng: random.Random, tables: list[str]):
        self.rng = rng
        self.tables = tables
        self.numbers = itertools.count()

    def pick(self, *choices):
        return self.rng.choice(choices)

    def alias(self):
        return f"t{next(self.numbers)}"

    def column(self, rows):
        return f"{self.pick(*rows, rows[-1])}.{self.pick('k', 'g', 'g')}"

    def value(self, rows, depth):
        """An integer."""
        match self.pick("column", "column", "constant", "sum", *["scalar", "test"] * (depth > 0)):
            case "constant":
                return self.pick("0", "1", "2", "CAST(NULL AS INT)")
            case "sum":
                return f"({self.column(rows)} + {self.pick('1', self.column(rows))})"
            case "scalar":
                scalar = self.scalar(rows, depth - 1)
                return self.pick(scalar, scalar, f"coalesce({scalar}, 7)")
            case "test":
                return f"CASE WHEN {self.subquery_test(rows, depth - 1)} THEN 1 ELSE {self.column(rows)} END"
        return self.column(rows)

    def scalar(self, rows, depth):
        inner = self.alias()
        source = f"FROM {self.source(rows, depth)} {inner} {self.where(rows, inner, depth)}"
        match self.pick("total", "total", "having", "first", "lookup", "row"):
            case "total":
                return f"(SELECT {self.total(rows, inner)} {source})"
            case "having":
                return f"(SELECT {self.total(rows, inner)} {source} HAVING count(*) {self.pick('<', '>', '=')} 1)"
            case "first":
                order = f"ORDER BY {inner}.k {self.pick('ASC', 'DESC')} NULLS LAST"
                return f"(SELECT {inner}.k {source} {order} LIMIT 1{self.pick('', '', ' OFFSET 1')})"
            case "lookup":
                groups = (
                    f"(SELECT g, {self.pick('count(*)', 'max(k)', '5')} AS k FROM {self.pick(*self.tables)} GROUP BY g)"
                )
                return f"(SELECT {inner}.k FROM {groups} {inner} WHERE {inner}.g = {self.column(rows)})"
        return f"(SELECT {self.column(rows)} + 1)"

    def total(self, rows, inner):
        mixed = f"sum({inner}.k + {self.column([*rows, inner])})"
        totals = ["count(*)", "count(*)", f"count({inner}.g) + 1", f"max({inner}.k)", f"count(DISTINCT {inner}.g)"]
        return self.pick(*totals, mixed, f"coalesce(sum({inner}.g), 3)", f"count(*) FILTER (WHERE {inner}.g > 1)")

    def subquery_test(self, rows, depth):
        """Never under NOT, because `IN` is false where the standard has NULL."""
        inner = self.alias()
        source = f"FROM {self.source(rows, depth)} {inner} {self.where(rows, inner, depth)}"
        negation = self.pick("", "NOT ")
        members = f"(SELECT {self.pick(self.column([inner]), self.column([*rows, inner]))} {source})"
        match self.pick("exists", "exists", "in", "in", "quantified", "scalar", "total"):
            case "exists":
                limit = self.pick("", "", " LIMIT 1", " LIMIT 5 OFFSET 1", f" GROUP BY {inner}.g HAVING count(*) > 1")
                return f"{negation}EXISTS (SELECT 1 {source}{limit})"
            case "in":
                return f"{self.value(rows, 0)} {negation}IN {members}"
            case "quantified":
                return f"{self.column(rows)} {self.pick('>= ALL', '< ANY', '<> ALL', '= ANY')} {members}"
            case "total":
                return f"{self.column(rows)} {negation}IN (SELECT {self.total(rows, inner)} {source})"
        return f"{self.value(rows, 0)} {self.pick('=', '<', '>=')} {self.scalar(rows, depth)}"

    def in_list(self, tested, rows):
        members = [self.pick("0", "1", "2", "3", "5", "NULL", self.column(rows)) for _ in range(self.pick(1, 2, 4, 5))]
        return f"{tested} {self.pick('', 'NOT ')}IN ({', '.join(members)})"

    def condition(self, rows, depth):
        match self.pick("comparison", "constant", "lists", *["subquery"] * 2 * (depth > 0), "both"):
            case "constant":
                return self.pick(f"{self.column(rows)} = 1", f"{rows[-1]}.s = 'a'", f"{rows[-1]}.s <> 'b'", "1 = 0")
            case "lists":
                tested = self.column(rows)
                both = f"({self.in_list(tested, rows)} {self.pick('AND', 'OR')} {self.in_list(tested, rows)})"
                return self.pick(both, both, f"NOT {both}", f"({both} IS NULL)")
            case "subquery":
                return self.subquery_test(rows, depth - 1)
            case "both":
                return f"({self.condition(rows, depth)} {self.pick('AND', 'OR')} {self.condition(rows, 0)})"
        return f"({self.column(rows)} {self.pick(*COMPARISONS)} {self.value(rows, 0)})"

    def where(self, rows, inner, depth):
        """A filter of `inner`, which usually depends on the rows around it."""
        conditions = []
        for _ in range(self.pick(0, 1, 1, 1, 2) if rows else 0):
            comparison = self.pick(*COMPARISONS)
            numbers = f"({self.column([inner])} {comparison} {self.column(rows)})"
            other = self.pick("s", "d", "f")
            conditions.append(self.pick(numbers, numbers, f"({inner}.{other} {comparison} {self.pick(*rows)}.{other})"))
        if self.rng.random() < 0.4:
            conditions.append(self.condition([*rows, inner], depth))
        return f"WHERE {' AND '.join(conditions)}" if conditions else ""

    def source(self, rows, depth):
        if depth == 0 or self.rng.random() < 0.35:
            return self.pick(*self.tables)
        return f"({self.query(rows, depth - 1)})"

    def columns(self, *aliases, **values):
        return select(**{name: f"{self.pick(*aliases)}.{name}" for name in COLUMNS} | values)

    def order(self, alias):
        names = self.rng.sample(list(COLUMNS), len(COLUMNS))
        return ", ".join(f"{alias}.{name} {self.pick('ASC', 'DESC')} NULLS LAST" for name in names)

    def query(self, rows, depth, *, is_branch=False):
        """A query with the columns of a table."""
        inner = self.alias()
        scope = [*rows, inner]
        source = f"FROM {self.source(rows, depth)} {inner} {self.where(rows, inner, depth)}"
        kinds = ["values", "values", "distinct", "limit", "window", "group", "set", "join", "lateral"]
        # In a branch of a union, DuckDB loses the row of a correlated total that has no input.
        if not (is_branch and rows):
            kinds += ["total", "report"]
        match self.pick(*kinds):
            case "values":
                text = self.pick(f"{inner}.s", "'a'")
                return f"{self.columns(inner, k=self.value(scope, depth), g=self.value(scope, 0), s=text)} {source}"
            case "distinct":
                values = self.columns(inner, k=self.pick("1", self.column(scope)), d="1", f="1")
                return f"{values.replace('SELECT', 'SELECT DISTINCT', 1)} {source}"
            case "limit":
                limit = self.pick("LIMIT 1", "LIMIT 2 OFFSET 1", "LIMIT 3 OFFSET 2", "OFFSET 2", "LIMIT 0")
                return f"{self.pick('SELECT *', self.columns(inner))} {source} ORDER BY {self.order(inner)} {limit}"
            case "window":
                return self.window(scope, source, depth)
            case "total":
                return self.total_row(rows, inner, source)
            case "group":
                return self.groups(rows, inner, source, depth)
            case "report":
                total = self.total_row([], inner, f"FROM {self.source([], depth)} {inner} {self.where([], inner, 0)}")
                return f"({self.query(rows, max(depth - 1, 0), is_branch=True)}) UNION ALL ({total})"
            case "set":
                operator = self.pick("UNION ALL", *SET_OPERATORS)
                return f"(SELECT * {source}) {operator} ({self.query(rows, max(depth - 1, 0), is_branch=True)})"
            case "join":
                return self.join(rows, depth)
        return self.lateral(rows, depth)

    def window(self, scope, source, depth):
        inner = scope[-1]
        partition = self.pick("", f"PARTITION BY {inner}.g", f"PARTITION BY {inner}.s")
        order = f"ORDER BY {self.order(inner)}"
        call = self.pick("row_number()", "rank()", f"sum({inner}.k)", f"count({self.value(scope, depth)})")
        # DuckDB has one namespace for the windows of a statement.
        name = self.alias()
        over, windows = self.pick(
            (f"({partition} {order})", ""),
            (name, f"WINDOW {name} AS ({partition} {order})"),
            (f"({name} {order})", f"WINDOW {name} AS ({partition})"),
            (name, f"WINDOW {name}_base AS ({partition}), {name} AS ({name}_base {order})"),
        )
        qualify = self.pick("", "", f"QUALIFY row_number() OVER {over} <= 2") if call == "row_number()" else ""
        return f"{self.columns(inner, k=f'{call} OVER {over}')} {source} {windows} {qualify}"

    def total_row(self, rows, inner, source):
        constants = {"g": self.pick("1", self.total(rows, inner)), "s": self.pick("'a'", "'b'"), "d": "1", "f": "1"}
        having = self.pick("", "", "HAVING count(*) > 1", "HAVING count(*) < 2", "HAVING (SELECT count(*) FROM a) < 5")
        return f"{select(k=self.total(rows, inner), **constants)} {source} {having}"

    def groups(self, rows, inner, source, depth):
        grouping = self.pick(*GROUPINGS)
        counted = self.pick("count(*)", f"sum({inner}.k + {self.value([*rows, inner], depth)})")
        values = select(
            k=self.total(rows, inner),
            g=f"{inner}.g",
            s=self.pick("'a'", f"max({inner}.s)"),
            d=counted,
            # In a correlated subquery without input, DuckDB's `grouping` is NULL.
            f=f"grouping({inner}.g)" if "(" in grouping and not rows else "1",
        )
        keys = grouping.replace("g", f"{inner}.g").replace("s", f"{inner}.s")
        test = f"(SELECT count(*) FROM {self.pick(*self.tables)} x WHERE x.g {self.pick('=', '<')} {inner}.g)"
        having = self.pick("", "", "HAVING count(*) <> 2", *[f"HAVING count(*) <= {test}"] * ("(" not in grouping))
        return f"{values} {source} GROUP BY {keys} {having}"

    def join(self, rows, depth):
        left, right = self.alias(), self.alias()
        kind = self.pick(*JOINS, "JOIN", "LEFT SEMI JOIN", "LEFT ANTI JOIN", ",")
        sides = [left] if "SEMI" in kind or "ANTI" in kind else [left, right]
        on = f"({self.column([left])} {self.pick(*COMPARISONS)} {self.column([right])})"
        if self.rng.random() < 0.5:
            is_inner = kind in ("JOIN", ",")
            on += " AND " + self.condition([*rows, left, right] if is_inner else [self.pick(left, right)], depth)
        relations = f"{self.source(rows, depth)} {left} {kind} {self.source(rows, depth)} {right}"
        return f"{self.columns(*sides)} FROM {relations} {'WHERE' if kind == ',' else 'ON'} {on}"

    def lateral(self, rows, depth):
        left, right = self.alias(), self.alias()
        relation = f"LATERAL ({self.query([*rows, left], max(depth - 1, 0))}) {right}"
        on = f"{left}.k {self.pick('=', '<')} {right}.k"
        join = self.pick(
            f", {relation}", f"JOIN {relation} ON {on}", f"LEFT JOIN {relation} ON {self.pick('true', on)}"
        )
        return (
            f"{self.columns(left, right, k=f'{right}.k', g=f'{left}.g')} FROM {self.source(rows, depth)} {left} {join}"
        )

    def select(self):
        text, alias = self.query([], self.pick(1, 2, 2)), self.alias()
        filtered = f"SELECT * FROM ({text}) {alias} WHERE {self.condition([alias], 1)}"
        return self.pick(text, text, filtered, f"SELECT * FROM ({text}) {alias} ORDER BY {self.order(alias)}")

    def change(self, table):
        """A `DELETE` or an `UPDATE`, whose subqueries may read the table itself."""
        condition = self.pick(self.condition([table], 2), self.subquery_test([table], 1))
        update = f"UPDATE {table} SET k = {self.value([table], 2)}"
        return self.pick(f"DELETE FROM {table} WHERE {condition}", f"{update} WHERE {condition}", update)
