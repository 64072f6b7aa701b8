"""The log lacks truncates of a partition, and everything that happens to one while it is not attached."""

import pytest

CREATE = "CREATE TABLE {t}2 PARTITION OF {t} DEFAULT"
LOAD = "INSERT INTO {t} VALUES (7)"
STANDALONE = "CREATE TABLE {t}2 (id int PRIMARY KEY)"
ATTACH = "ALTER TABLE {t} ATTACH PARTITION {t}2 DEFAULT"
DETACH = "ALTER TABLE {t} DETACH PARTITION {t}2"
NESTED = " PARTITION BY RANGE (id); CREATE TABLE {t}3 PARTITION OF {t}2 DEFAULT"

RECOPIED = {
    "truncated": f"BEGIN; {CREATE}; {LOAD}; TRUNCATE {{t}}2; COMMIT",
    "refilled": f"BEGIN; {CREATE}; {LOAD}; TRUNCATE {{t}}2; COMMIT; INSERT INTO {{t}} VALUES (8)",
    "savepoint": f"BEGIN; SAVEPOINT s; {CREATE}; {LOAD}; TRUNCATE {{t}}2; COMMIT",
    "nested": f"BEGIN; {CREATE}{NESTED}; {LOAD}; TRUNCATE {{t}}2; COMMIT",
    "detached": f"BEGIN; {CREATE}; {LOAD}; {DETACH}; COMMIT",
    "dropped": f"BEGIN; {CREATE}; {LOAD}; DROP TABLE {{t}}2; COMMIT",
    "emptied": f"{CREATE}; {LOAD}; {DETACH}; DELETE FROM {{t}}2; VACUUM {{t}}2; {ATTACH}",
    "prefilled": f"BEGIN; {STANDALONE}; SAVEPOINT s; INSERT INTO {{t}}2 VALUES (7); RELEASE s; {ATTACH}; COMMIT",
    "subtree": f"{STANDALONE}{NESTED}; INSERT INTO {{t}}2 VALUES (7); {ATTACH}",
}
FOLLOWED = {
    "created": f"{CREATE}; {LOAD}",
    "created_nested": f"{CREATE}{NESTED}; {LOAD}",
    "attached_empty": f"{STANDALONE}; {ATTACH}",
}


def test_a_new_partition_is_read_only_if_the_log_may_lack_its_changes(db):
    changes = RECOPIED | FOLLOWED
    create = "CREATE TABLE {t} (id int PRIMARY KEY) PARTITION BY RANGE (id);"
    create += "CREATE TABLE {t}1 PARTITION OF {t} FOR VALUES FROM (0) TO (5); INSERT INTO {t} VALUES (1);"
    db.sql("".join(create.format(t=table) for table in changes))
    db.sync()
    db.sql(";".join(change.format(t=table) for table, change in changes.items()))
    db.sync()
    db.assert_mirrored(*changes)
    db.sql("".join(f"INSERT INTO {table} VALUES (9);" for table in FOLLOWED))
    db.sync()
    db.assert_mirrored(*FOLLOWED)
    assert sorted(db.recopies() | db.comparisons()) == sorted(f"shop.{table}" for table in RECOPIED)


@pytest.mark.core
def test_routine_work_reads_only_the_range_of_a_partition(db):
    bounds = {
        "by_time": ("timestamptz", "RANGE", ["FROM ('2024-01-0{n}') TO ('2024-01-0{m}')", "'2024-01-0{n} 12:00'"]),
        "by_number": ("int", "RANGE", ["FROM ({n}) TO ({m})", "{n}"]),
        "by_name": ("text", "LIST", ["IN ('r{n}', 's{n}')", "'s{n}'"]),
    }
    for table, (kind, method, (bound, value)) in bounds.items():
        key = "" if table == "by_time" else ", PRIMARY KEY (p, id)"
        db.sql(f"CREATE TABLE {table} (p {kind}, id int{key}) PARTITION BY {method} (p)")
        for n in range(1, 5):
            parent = f"CREATE TABLE {table}{n} PARTITION OF {table} FOR VALUES {bound.format(n=n, m=n + 1)}"
            db.sql(f"{parent}; INSERT INTO {table} SELECT {value.format(n=n)}, generate_series(1, 3)")
    db.sync()
    for table in bounds:
        # Without a key, a truncate compares the whole table.
        remove = "DROP TABLE" if table == "by_time" else "TRUNCATE"
        db.sql(f"""
            INSERT INTO {table} SELECT p, id + 10 FROM {table}; DROP TABLE {table}1; {remove} {table}3;
            INSERT INTO {table} SELECT p, id + 100 FROM {table}""")
    db.sql("ALTER TABLE by_number ADD flag int DEFAULT 7")
    db.sql("CREATE TABLE plain (p int PRIMARY KEY) PARTITION BY RANGE (p)")
    db.sql("CREATE TABLE plain1 PARTITION OF plain DEFAULT")
    db.sql("INSERT INTO plain VALUES (1)")
    db.sync()
    db.sql("ALTER TABLE plain ADD flag int DEFAULT 7")
    db.sync()
    db.assert_mirrored(*bounds, "plain")
    # A truncate cannot be told from a rewrite that computed the new column.
    assert list(db.recopies()) == ["shop.by_number"]
    assert {db.comparisons()[f"shop.{table}"] for table in ["by_time", "by_name"]} == {"a range of it"}


def test_an_append_table_keeps_the_rows_of_a_truncated_partition(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id)")
    db.sql("CREATE TABLE part PARTITION OF t FOR VALUES FROM (0) TO (9); INSERT INTO t VALUES (1)")
    db.pipeline("[{match: t, name: shop.t, mode: append}]")
    db.sync()
    db.sql("TRUNCATE part")
    db.sync()
    assert db.read("t")["id"].to_pylist() == [1]
