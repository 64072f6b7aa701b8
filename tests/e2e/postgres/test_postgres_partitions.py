"""The log lacks truncates of a partition, and everything that happens to one while it is not attached."""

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


def test_a_new_partition_causes_a_copy_only_if_the_log_may_lack_its_changes(db):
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
    assert sorted(db.recopies()) == sorted(f"shop.{table}" for table in RECOPIED)
