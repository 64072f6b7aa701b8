"""Statements in quick succession cause no copy, however they fall into batches."""

import pytest
from mysql_server import DEFAULTS, Database, Server
from mysql_types import COLUMNS

CREATE = "CREATE TABLE {t} (id int PRIMARY KEY, n int, v varchar(9)); INSERT INTO {t} VALUES (0, NULL, 'abcdé');"
ALTERED = {
    "lengthened": ["MODIFY v varchar(20)", "MODIFY v VARCHAR(300) NULL", "CHANGE v w text"],
    "required": [
        "ADD w INTEGER",
        "ALTER w SET DEFAULT 1; UPDATE required SET w = id",
        "MODIFY w int(11) NOT NULL DEFAULT 0",
    ],
    "defaults": [
        "ADD a bool DEFAULT b'1' NOT NULL, ADD b datetime(6) DEFAULT '2020-01-02 03:04:05.5', ADD c int DEFAULT '4'",
        "ALTER a SET DEFAULT 0, ALTER b SET DEFAULT NULL, ALTER c SET DEFAULT 5",
    ],
    "scratch": ["ADD w NUMERIC(5, 2) DEFAULT 1.5 FIRST, ADD j json", "RENAME COLUMN w TO x", "DROP x, DROP n"],
    "labels": ["ADD e ENUM('a', 'b') DEFAULT 'b' AFTER id", "MODIFY e enum('a', 'b', 'c') DEFAULT 'c'", "DROP v"],
}
RECOPIED = {
    "cut": ["COMMENT ''; SET sql_mode = ''", "MODIFY v varchar(2)", "MODIFY v varchar(9)"],
    "zeroed": ["COMMENT ''; SET sql_mode = ''", "MODIFY n int NOT NULL", "MODIFY n int"],
    "unread": ["ADD w varchar(5) DEFAULT 'é'", "ALTER w SET DEFAULT 'ü'"],
}


@pytest.fixture(scope="module")
def server(tmp_path_factory, mysql_template):
    server = Server(tmp_path_factory.mktemp("migrations"), mysql_template, **DEFAULTS)
    yield server
    server.close()


def burst(table: str, steps: list[str]) -> str:
    """The steps, with a new row after each."""
    return "".join(
        f"ALTER TABLE {table} {step}; INSERT INTO {table} (id) VALUES ({n});" for n, step in enumerate(steps, 1)
    )


@pytest.mark.parametrize("batch_size", [1, 1000])
def test_a_burst_is_copied_only_if_it_changes_values(server, cli, batch_size):
    db = Database(server, f"burst{batch_size}", cli)
    changes = ALTERED | RECOPIED
    db.sql("".join(CREATE.format(t=table) for table in changes))
    db.sync()
    for table, steps in changes.items():
        db.sql(burst(table, steps))
    db.pipeline(trigger=f"{{max_events: {batch_size}}}")
    db.sync()
    db.assert_mirrored(*changes)
    assert db.recopies().keys() == {f"shop.{table}" for table in RECOPIED}, db.recopies()


def test_a_definition_is_read_as_the_server_reads_it(server, cli):
    """The mirror is behind at the first statement, and the last compares what it has read with the catalog."""
    db = Database(server, "definitions", cli)
    db.sql(CREATE.format(t="t"))
    db.pipeline(trigger="{max_events: 1}")
    db.sync()
    spellings = ["BOOLEAN", "double precision", "char", "decimal", "varchar(3) BINARY", "text COLLATE latin1_bin"]
    spellings += ["datetime(0) ON UPDATE now()", "int(3) SIGNED UNIQUE KEY", "char(2) CHARSET utf8", "text(9)", "bit"]
    others = ", ".join(f"s{number} {spelling}" for number, spelling in enumerate(spellings))
    db.sql(burst("t", [f"ADD ({COLUMNS}, {others})"]) + "UPDATE t SET n = 1; ALTER TABLE t DROP n")
    db.sync()
    db.assert_mirrored("t")
    assert db.recopies() == {}


@pytest.mark.slow
def test_a_running_mirror_follows_bursts_without_a_copy(server, cli, eventually):
    db = Database(server, "running", cli)
    db.sql(CREATE.format(t="t"))
    db.sync()
    steps = ["ADD a{0} varchar(5) DEFAULT 'x' FIRST", "MODIFY a{0} varchar(9)", "CHANGE a{0} b{0} text; DO sleep(0.5)"]
    with db.running():
        db.sql(burst("t", [step.format(number) for number in range(15) for step in steps]))
        eventually(lambda: not db.differences("t"))
    assert db.recopies() == {}


@pytest.mark.core
def test_tenants_that_are_behind_the_catalog_are_rewritten_in_place(server, cli):
    db = Database(server, "tenants", cli)
    tenants = ["tenants.t_1", "tenants.t_2"]
    db.sql("".join(CREATE.format(t=table) for table in tenants))
    db.pipeline("[{match: 'tenants.t_*', name: shop.t}]", trigger="{max_events: 1}")
    db.sync()
    for table in tenants:
        db.sql(burst(table, ["ADD c char(3) NOT NULL DEFAULT 'USD'", "RENAME COLUMN v TO w", "DROP n"]))
    db.sync()
    db.assert_merged("t", *tenants)
    assert set(db.read("t").column_names) == {"_source_table", "id", "c", "w"}
    assert db.recopies() == {}


@pytest.mark.slow
def test_a_table_that_is_being_rebuilt_is_not_missing(server, cli, eventually):
    """MariaDB's catalog omits such a table for a moment."""
    db = Database(server, "rebuilt", cli)
    db.sql(CREATE.format(t="t"))
    db.pipeline(trigger="{interval: 10ms}")
    db.sync()
    with db.running() as diagnostics:
        db.sql("UPDATE t SET n = 1")
        eventually(lambda: not db.differences("t"))
        db.sql(burst("t", ["FORCE, ALGORITHM = COPY"] * 150))
        eventually(lambda: not db.differences("t"))
        assert "SOURCE_TABLE_MISSING" not in diagnostics()
    assert db.recopies() == {}


def test_a_cascade_finds_other_spellings_of_a_key_without_a_comparison(server, cli):
    db = Database(server, "spellings", cli)
    text = "varchar(20) COLLATE utf8mb4_unicode_ci"
    db.sql(f"""
        CREATE TABLE parent (name {text} PRIMARY KEY);
        CREATE TABLE child (id int AUTO_INCREMENT PRIMARY KEY, name {text},
            FOREIGN KEY (name) REFERENCES parent (name) ON DELETE CASCADE ON UPDATE CASCADE);
        INSERT INTO parent VALUES ('Straße'), ('Ёлка'), ('ガス'), ('東京'), ('café'), ('kept');
        INSERT INTO child (name) VALUES ('STRASSE'), ('елка'), ('かす'), ('東京'), ('CAFE'), ('cafè'), ('kept')""")
    db.sync()
    db.sql("UPDATE parent SET name = 'thé' WHERE name = 'café'; DELETE FROM parent WHERE name NOT IN ('kept', 'thé')")
    db.sync()
    db.assert_mirrored("parent", "child")
    assert (db.recopies(), db.comparisons()) == ({}, {})


def test_the_preflight_grants_cover_future_tables(server, cli):
    db = Database(server, "granted", cli)
    db.sql(CREATE.format(t="t") + "REVOKE ALL PRIVILEGES, GRANT OPTION FROM granted")
    replication, reading = (line[line.index("GRANT") :] for line in db.sync(code=None).splitlines() if "GRANT" in line)
    db.sql(f"{replication} GRANT SELECT ON t TO granted")
    assert reading in db.sync()
    db.sql(reading + CREATE.format(t="later"))
    db.sync()
    db.assert_mirrored("t", "later")
