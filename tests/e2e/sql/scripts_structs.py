"""Assignments of structs. Each table starts with the row `(1, stored)`.

Where `INSERT ... BY NAME` needs a cast, Delta for Spark goes by position, and Databricks by name. Tidegate follows
Databricks, so those cases are in crates/sql/tests/cases/dml/structs.slt.
"""

AUTO_MERGE = "SET spark.databricks.delta.schema.autoMerge.enabled = true"
EVOLUTION = "WITH SCHEMA EVOLUTION"
STAR = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
LISTED = "WHEN MATCHED THEN UPDATE SET s = u.s WHEN NOT MATCHED THEN INSERT (id, s) VALUES (u.id, u.s)"


def struct(**fields: str | int) -> str:
    return f"named_struct({', '.join(f'{name!r}, {value}' for name, value in fields.items())})"


STORED = struct(a=1, b=2)
REORDERED = struct(b=20, a=10)
SHIFTED = struct(b=20, c=30)
SOURCES = {
    "reordered": REORDERED,
    "reordered_wider": struct(b="20L", a="10L"),
    "reordered_upper": struct(B=20, A=10),
    "shifted": SHIFTED,
    "unnamed": "struct(10, 20)",
    "fewer": struct(b=20),
    "new_first": struct(c=30, a=10, b=20),
    "new_last": struct(a=10, b=20, c=30),
}
CONTAINERS = {
    "array": "array({})",
    "struct": "named_struct('n', {})",
    "struct_array": "named_struct('n', array({}))",
}


def script(*statements: str, stored: str = STORED) -> list[str]:
    return [f"CREATE TABLE t USING delta AS SELECT 1 AS id, {stored} AS s", *statements]


def merge(value: str, clauses: str = STAR, evolution: str = "") -> str:
    source = f"SELECT id, {value} AS s FROM VALUES (1), (2) v (id)"
    return f"MERGE {evolution} INTO t USING ({source}) u ON t.id = u.id {clauses}"


def evolve(value: str, clauses: str = STAR) -> str:
    return merge(value, clauses, EVOLUTION)


def plain_scripts(name: str, value: str) -> dict[str, list[str]]:
    statements = {
        "update": f"UPDATE t SET s = {value}",
        "insert": f"INSERT INTO t SELECT 2 AS id, {value} AS s",
        "insert_listed": f"INSERT INTO t (s, id) VALUES ({value}, 2)",
    }
    if name not in ("reordered_wider", "reordered_upper", "shifted"):
        statements["insert_by_name"] = f"INSERT INTO t BY NAME SELECT 2 AS id, {value} AS s"
    scripts = {}
    if name in ("shifted", "fewer", "new_first", "new_last"):
        scripts = {f"auto_{kind}_{name}": script(AUTO_MERGE, text) for kind, text in statements.items()}
        # Spark matches this one by name while it adds the field, and by position in every later run. Tidegate
        # refuses it.
        scripts.pop("auto_insert_listed_new_first", None)

    statements |= {"insert_values": f"INSERT INTO t VALUES (2, {value})", "evolve_star": evolve(value)}
    if name in ("reordered", "shifted", "fewer", "new_first"):
        statements |= {"merge_star": merge(value), "evolve_listed": evolve(value, LISTED)}
    return scripts | {f"{kind}_{name}": script(text) for kind, text in statements.items()}


def nested_scripts(name: str, container: str) -> dict[str, list[str]]:
    stored, reordered, shifted = map(container.format, (STORED, REORDERED, SHIFTED))
    statements = {
        "update_reordered": f"UPDATE t SET s = {reordered}",
        "insert_reordered": f"INSERT INTO t SELECT 2 AS id, {reordered} AS s",
        "merge_shifted": merge(shifted),
        "evolve_shifted": evolve(shifted),
    }
    return {f"{name}_{kind}": script(text, stored=stored) for kind, text in statements.items()}


def map_scripts(name: str, container: str) -> dict[str, list[str]]:
    """The clients return maps in different forms, so the statements write `m`, and `t` gets its entries."""
    entries = "CREATE TABLE t USING delta AS SELECT id, map_entries(s) AS s FROM m"
    return {
        case: [text.replace(" t ", " m ").replace(" t.", " m.") for text in statements] + [entries]
        for case, statements in nested_scripts(name, container).items()
    }


NESTED = struct(n=STORED, m=3)
WIDE = struct(c=30, d=40, b=20)
SET_FIELD = "WHEN MATCHED THEN UPDATE SET s.{0} = u.s.{0}"
SCRIPTS = {
    "update_null": script(f"UPDATE t SET s = if(id = 1, NULL, {REORDERED})"),
    "update_no_rows": script(f"UPDATE t SET s = {SHIFTED} WHERE id = 9"),
    "update_field_reordered": script(f"UPDATE t SET s.n = {REORDERED}", stored=NESTED),
    "update_field_shifted": script(f"UPDATE t SET s.n = {SHIFTED}", stored=NESTED),
    "evolve_null_fewer": script(evolve("CAST(NULL AS STRUCT<b: INT>)")),
    "evolve_null_more": script(evolve("CAST(NULL AS STRUCT<c: INT, a: INT, b: INT>)")),
    "evolve_null_stored": script(evolve(SHIFTED), stored="CAST(NULL AS STRUCT<a: INT, b: INT>)"),
    "evolve_null_nested": script(evolve(struct(n="CAST(NULL AS STRUCT<b: INT>)")), stored=NESTED),
    "evolve_other_type": script(evolve(struct(c="'x'", b="20L"))),
    "evolve_one_field": script(evolve(WIDE, SET_FIELD.format("c"))),
    "evolve_stored_field": script(evolve(WIDE, SET_FIELD.format("b"))),
    "evolve_inner_struct": script(evolve(struct(n=SHIFTED, x=5), SET_FIELD.format("n")), stored=NESTED),
    "auto_merge_shifted": script(AUTO_MERGE, merge(SHIFTED)),
    "auto_insert_column": script(AUTO_MERGE, f"INSERT INTO t SELECT 2 AS k, {STORED} AS s, 5 AS x"),
    "auto_by_name_column": script(AUTO_MERGE, "INSERT INTO t BY NAME SELECT 5 AS x, 2 AS id"),
    "auto_values_column": script(AUTO_MERGE, f"INSERT INTO t VALUES (2, {STORED}, 5)"),
    "insert_renamed_reordered": script(f"INSERT INTO t SELECT 2, {REORDERED}"),
    "insert_beside_cast_reordered": script(f"INSERT INTO t SELECT 2L AS id, {REORDERED} AS s"),
    "insert_listed_query_reordered": script(f"INSERT INTO t (id, s) SELECT 2 AS id, {REORDERED} AS s"),
    "overwrite_reordered": script(f"INSERT OVERWRITE t SELECT 2 id, {REORDERED} s"),
    "insert_evolution": script(f"INSERT {EVOLUTION} INTO t BY NAME SELECT 2 AS id, {SOURCES['new_last']} AS s"),
}
for source, value in SOURCES.items():
    SCRIPTS |= plain_scripts(source, value)
for kind, container in CONTAINERS.items():
    SCRIPTS |= nested_scripts(kind, container)
SCRIPTS |= map_scripts("map", "map('k', {})") | map_scripts("map_key", "map({}, 1)")

# Spark swaps the values of these fields, or stores them in new fields `col1` and `col2`. Tidegate refuses that.
REFUSED = {
    *(f"insert_{form}_reordered" for form in ("renamed", "beside_cast", "listed_query", "listed", "values")),
    *(f"insert{form}_reordered_{kind}" for form in ("", "_listed", "_values") for kind in ("wider", "upper")),
    *(f"{form}insert_reordered" for form in ("", "array_", "struct_", "struct_array_", "map_", "map_key_")),
    "overwrite_reordered",
    "evolve_star_unnamed",
}
