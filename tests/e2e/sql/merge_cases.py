"""MERGE statements whose results `tests/full/spark-merge/run` takes from Delta for Spark."""

from dataclasses import dataclass
from pathlib import Path

RECORDED = Path(__file__).with_name("merge_results.json")
COLUMNS = "id INT, v STRING, n INT"
TARGET = "(1, 'a', 10), (2, 'b', 20), (3, 'c', NULL)"
SOURCE = "(2, 'B', 25), (3, NULL, 5), (4, 'D', 40)"
NULL_TARGET = TARGET + ", (NULL, 'null', 0)"
NULL_SOURCE = SOURCE + ", (NULL, 'NULL', 1)"
TWICE = "(2, 'x', 1), (2, 'y', 2), (4, 'D', 40)"
NEW_TWICE = "(4, 'x', 1), (4, 'y', 2)"
UPDATE = "WHEN MATCHED THEN UPDATE SET *"
INSERT = "WHEN NOT MATCHED THEN INSERT *"
UPSERT = f"{UPDATE} {INSERT}"
BY_SOURCE = "WHEN NOT MATCHED BY SOURCE"


@dataclass(frozen=True)
class Case:
    """`unique` says whether `id` can be the primary key before and after the statement."""

    clauses: str
    on: str = "t.id = s.id"
    target: str = TARGET
    source: str = SOURCE
    using: str = "updates"
    unique: bool = True

    def view(self) -> str:
        return f"CREATE OR REPLACE TEMPORARY VIEW updates AS SELECT * FROM VALUES {self.source} AS u(id, v, n)"

    def statement(self, table: str) -> str:
        return f"MERGE INTO {table} t USING {self.using} s ON {self.on} {self.clauses}"


CASES = {
    "upsert": Case(UPSERT),
    "update_only": Case(UPDATE),
    "insert_only": Case(INSERT),
    "delete_only": Case("WHEN MATCHED THEN DELETE"),
    "expressions": Case("WHEN MATCHED THEN UPDATE SET t.n = t.n + s.n, v = concat(t.v, s.v)"),
    "assignments_read_old_values": Case("WHEN MATCHED THEN UPDATE SET n = length(t.v), v = cast(t.n AS STRING)"),
    "division": Case("WHEN MATCHED THEN UPDATE SET v = cast(s.n / 2 AS STRING), n = s.n / 2"),
    "guarded_division": Case("WHEN MATCHED AND s.n <> 5 THEN UPDATE SET n = 100 / (s.n - 5)"),
    "insert_some_columns": Case("WHEN NOT MATCHED BY TARGET THEN INSERT (n, id) VALUES (n * 2, id)"),
    "null_condition": Case("WHEN MATCHED AND s.n > t.n THEN UPDATE SET *"),
    "first_clause_wins": Case(
        f"WHEN MATCHED AND s.n > 20 THEN DELETE WHEN MATCHED AND s.n > 0 THEN UPDATE SET * {INSERT}"
    ),
    "two_inserts": Case(
        f"WHEN NOT MATCHED AND n > 45 THEN INSERT (id) VALUES (id) {INSERT}", source=SOURCE + ", (5, 'E', 50)"
    ),
    "no_clause_applies": Case("WHEN MATCHED AND s.n < 0 THEN DELETE WHEN NOT MATCHED AND s.n < 0 THEN INSERT *"),
    "equal_values": Case(UPSERT, source=TARGET),
    "by_source_delete": Case(f"{BY_SOURCE} THEN DELETE"),
    "by_source_update": Case(f"{BY_SOURCE} THEN UPDATE SET v = upper(v)"),
    "by_source_conditions": Case(
        f"{BY_SOURCE} AND n > 10 THEN DELETE {BY_SOURCE} THEN UPDATE SET n = 0", source="(9, 'z', 9)"
    ),
    "full_sync": Case(f"{UPSERT} {BY_SOURCE} THEN DELETE"),
    "empty_source": Case(f"{UPSERT} {BY_SOURCE} AND id = 1 THEN DELETE", using="(SELECT * FROM updates WHERE id < 0)"),
    "empty_target": Case(UPSERT, target=""),
    "null_keys_never_match": Case(UPSERT, target=NULL_TARGET, source=NULL_SOURCE, unique=False),
    "null_safe_equality": Case(UPSERT, on="t.id <=> s.id", target=NULL_TARGET, source=NULL_SOURCE, unique=False),
    "null_source_key": Case(UPDATE, source=NULL_SOURCE),
    "null_key_by_source": Case(f"{BY_SOURCE} THEN DELETE", target=NULL_TARGET, source=NULL_SOURCE, unique=False),
    "all_null_source_row": Case(INSERT, source=SOURCE + ", (NULL, NULL, NULL)", unique=False),
    "multiple_update": Case(UPSERT, source=TWICE),
    "multiple_identical": Case(UPDATE, source="(2, 'x', 1), (2, 'x', 1)"),
    "multiple_delete": Case("WHEN MATCHED THEN DELETE", source=TWICE),
    "multiple_delete_and_insert": Case(f"WHEN MATCHED THEN DELETE {INSERT}", source=TWICE),
    "multiple_conditional_delete": Case("WHEN MATCHED AND s.n > 0 THEN DELETE", source=TWICE),
    "multiple_one_applies": Case("WHEN MATCHED AND s.n = 2 THEN UPDATE SET *", source=TWICE),
    "multiple_one_applies_and_insert": Case(f"WHEN MATCHED AND s.n = 2 THEN UPDATE SET * {INSERT}", source=TWICE),
    "multiple_none_applies": Case("WHEN MATCHED AND s.n = 9 THEN UPDATE SET *", source=TWICE),
    "multiple_insert_only": Case(INSERT, source=TWICE),
    "multiple_by_source_only": Case(f"{BY_SOURCE} THEN DELETE", source=TWICE),
    "multiple_null_safe": Case(
        UPDATE, on="t.id <=> s.id", target=NULL_TARGET, source=NULL_SOURCE + ", (NULL, 'x', 2)", unique=False
    ),
    "deduplicated_source": Case(
        UPSERT,
        source=TWICE,
        using="(SELECT * FROM "
        "(SELECT *, row_number() OVER (PARTITION BY id ORDER BY n DESC) r FROM updates) WHERE r = 1)",
    ),
    "duplicate_inserts": Case(UPSERT, source=NEW_TWICE, unique=False),
    "duplicate_targets": Case(UPSERT, target=TARGET + ", (2, 'b', 20)", unique=False),
    "target_filter_in_on": Case(UPSERT, on="t.id = s.id AND t.n > 10", unique=False),
    "source_filter_in_on": Case(f"{UPDATE} {BY_SOURCE} THEN DELETE", on="t.id = s.id AND s.n > 10"),
    "computed_key": Case("WHEN MATCHED THEN UPDATE SET v = s.v", on="s.id - 1 = t.id"),
    "range_join": Case("WHEN MATCHED THEN UPDATE SET v = s.v", on="t.id < s.id", source="(3, 'low', 0)"),
    "disjunction": Case("WHEN MATCHED THEN UPDATE SET v = s.v", on="t.id = s.id OR t.n = s.n", source="(3, 'or', 10)"),
    "never_matches": Case(INSERT, on="false", unique=False),
    "keys_shift": Case("WHEN MATCHED THEN UPDATE SET id = t.id + 1"),
    "keys_swap": Case("WHEN MATCHED THEN UPDATE SET id = 5 - t.id"),
    "star_by_name": Case(UPSERT, using="(SELECT n AS N, 0 AS extra, v AS V, id AS ID FROM updates)"),
    "star_lacks_column": Case(UPSERT, using="(SELECT id, v FROM updates)"),
    "overflow": Case("WHEN MATCHED THEN UPDATE SET n = s.n * 10000000000"),
    "unreachable_clause": Case(f"{UPDATE} WHEN MATCHED AND s.n > 0 THEN DELETE"),
    "ambiguous_column": Case("WHEN MATCHED THEN UPDATE SET n = n + 1"),
    "source_column_by_source": Case(f"{BY_SOURCE} THEN UPDATE SET n = s.n"),
}
