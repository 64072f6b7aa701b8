"""`INSERT` with `PARTITION` and in each overwrite mode."""

MODE = "spark.sql.sources.partitionOverwriteMode"
DYNAMIC = f"SET {MODE} = dynamic"


def table(rows: str, columns: str, clauses: str) -> str:
    return f"CREATE TABLE t USING delta {clauses} AS SELECT * FROM VALUES {rows} AS v({columns})"


def by_day(clauses: str = "PARTITIONED BY (d)") -> str:
    return table("(1, 1), (2, 2), (3, 2), (4, NULL)", "id, d", clauses)


ONE = by_day()
TWO = table("(1, 'a', 1), (1, 'b', 2), (2, 'a', 3), (2, 'b', 4), (2, NULL, 5)", "d, c, id", "PARTITIONED BY (d, c)")
DATES = table("(1, DATE '2026-03-01'), (2, DATE '2026-03-02')", "id, d", "PARTITIONED BY (d)")
NO_ROWS = "SELECT 9 AS id WHERE false"

SCRIPTS = {
    "static_mode_replaces_all": [ONE, "INSERT OVERWRITE t VALUES (9, 2)"],
    "dynamic": [ONE, DYNAMIC, "INSERT OVERWRITE t VALUES (8, 2), (9, 3)"],
    "dynamic_reads_its_table": [ONE, DYNAMIC, "INSERT OVERWRITE TABLE t SELECT id + 10, d FROM t WHERE id = 2"],
    "dynamic_without_rows": [ONE, DYNAMIC, "INSERT OVERWRITE t SELECT * FROM t WHERE id < 0"],
    "dynamic_null": [ONE, DYNAMIC, "INSERT OVERWRITE t VALUES (9, NULL)"],
    "dynamic_omitted_column": [ONE, DYNAMIC, "INSERT OVERWRITE t (id) VALUES (9)"],
    "dynamic_by_name": [ONE, DYNAMIC, "INSERT OVERWRITE t BY NAME SELECT 1 AS d, 9 AS id"],
    "dynamic_pairs": [TWO, DYNAMIC, "INSERT OVERWRITE t VALUES (1, 'a', 8), (2, 'b', 9)"],
    "dynamic_empty_text": [TWO, DYNAMIC, "INSERT OVERWRITE t VALUES (2, '', 9)"],
    "dynamic_unpartitioned": [by_day(""), DYNAMIC, "INSERT OVERWRITE t VALUES (9, 2)"],
    "dynamic_unpartitioned_without_rows": [by_day(""), DYNAMIC, "INSERT OVERWRITE t SELECT * FROM t WHERE id < 0"],
    "dynamic_clustered": [by_day("CLUSTER BY (d)"), DYNAMIC, "INSERT OVERWRITE t VALUES (9, 2)"],
    "dynamic_replace_where": [ONE, DYNAMIC, "INSERT INTO t REPLACE WHERE d > 0 VALUES (9, 2)"],
    "dynamic_replace_table": [
        ONE,
        DYNAMIC,
        "CREATE OR REPLACE TABLE t USING delta PARTITIONED BY (d) AS SELECT 9 AS id, 2 AS d",
    ],
    "dynamic_append_only": [
        by_day("PARTITIONED BY (d) TBLPROPERTIES (delta.appendOnly = true)"),
        DYNAMIC,
        "INSERT OVERWRITE t VALUES (9, 2)",
    ],
    "dynamic_static_value": [ONE, DYNAMIC, "INSERT OVERWRITE t PARTITION (d = 2) VALUES (9)"],
    "dynamic_static_value_without_rows": [ONE, DYNAMIC, f"INSERT OVERWRITE t PARTITION (d = 2) {NO_ROWS}"],
    "dynamic_mixed": [TWO, DYNAMIC, "INSERT OVERWRITE t PARTITION (d = 2, c) VALUES ('a', 9)"],
    "reset": [ONE, DYNAMIC, f"RESET {MODE}", "INSERT OVERWRITE t VALUES (9, 2)"],
    "unknown_mode": [ONE, f"SET {MODE} = dynamik", "INSERT OVERWRITE t VALUES (9, 2)"],
    "option": [ONE, "INSERT OVERWRITE t WITH (partitionOverwriteMode = 'dynamic') VALUES (9, 2)"],
    "static_value": [ONE, "INSERT OVERWRITE TABLE t PARTITION (D = '2') SELECT 9"],
    "static_value_without_rows": [ONE, f"INSERT OVERWRITE t PARTITION (d = 2) {NO_ROWS}"],
    "static_null": [ONE, "INSERT OVERWRITE t PARTITION (d = NULL) VALUES (9)"],
    "static_date": [DATES, "INSERT OVERWRITE t PARTITION (d = DATE '2026-03-02') VALUES (9)"],
    "static_mixed": [TWO, "INSERT OVERWRITE t PARTITION (d = 2, c) VALUES ('a', 9)"],
    "static_second_column": [TWO, "INSERT OVERWRITE t PARTITION (c = 'a') VALUES (1, 9)"],
    "static_both_columns": [TWO, "INSERT OVERWRITE t PARTITION (c = 'a', d = 2) VALUES (9)"],
    "static_without_values": [TWO, "INSERT OVERWRITE t PARTITION (d, c) VALUES (1, 'a', 9)"],
    "static_column_list": [TWO, "INSERT OVERWRITE t PARTITION (d = 1) (id, c) VALUES (9, 'z')"],
    "static_by_name": [TWO, "INSERT OVERWRITE t PARTITION (d = 1) BY NAME SELECT 9 AS id, 'z' AS c"],
    "into_static": [TWO, "INSERT INTO t PARTITION (d = -1, c = 007) VALUES (8), (9)"],
    "into_dynamic": [ONE, DYNAMIC, "INSERT INTO t PARTITION (d) VALUES (9, 2)"],
    "not_a_partition_column": [ONE, "INSERT OVERWRITE t PARTITION (id = 2) VALUES (9)"],
    "repeated_column": [ONE, "INSERT OVERWRITE t PARTITION (d = 1, d = 2) VALUES (9)"],
    "static_column_in_the_list": [ONE, "INSERT OVERWRITE t PARTITION (d = 1) (id, d) VALUES (9, 2)"],
    "too_many_values": [ONE, "INSERT OVERWRITE t PARTITION (d = 1) VALUES (9, 2)"],
    "fraction_for_an_integer": [ONE, "INSERT OVERWRITE t PARTITION (d = 1.5) VALUES (9)"],
    "invalid_value_without_ansi": [
        ONE,
        "SET spark.sql.ansi.enabled = false",
        "INSERT OVERWRITE t PARTITION (d = 'x') VALUES (9)",
    ],
    "if_not_exists": [ONE, "INSERT OVERWRITE t PARTITION (d = 1) IF NOT EXISTS VALUES (9)"],
}
