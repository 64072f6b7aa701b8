"""`REPLACE WHERE`, `COPY INTO` and schema hints."""


def rows(cli, query):
    return [tuple(row.values()) for row in cli.json("sql", query)]


def test_replace_where_replaces_only_the_matching_rows_in_one_version(cli):
    cli.run("sql", "CREATE TABLE t (id INT PRIMARY KEY, day INT)")
    cli.run("sql", "INSERT INTO t VALUES (1, 1), (2, 2), (3, 2), (4, NULL)")
    assert "does not match" in cli.fails("sql", "INSERT INTO t REPLACE WHERE day = 2 VALUES (5, 3)", code=None)
    cli.run("sql", "INSERT INTO t REPLACE WHERE day = 2 SELECT id + 1, day FROM t WHERE day = 2 AND id = 2")
    assert rows(cli, "SELECT * FROM t ORDER BY id") == [(1, 1), (3, 2), (4, None)]
    assert rows(cli, "SELECT max(version) FROM (DESCRIBE HISTORY t)") == [(2,)]
    assert "DUPLICATE_KEY" in cli.fails("sql", "INSERT INTO t REPLACE WHERE day = 2 VALUES (1, 2)")


def test_copy_into_loads_each_file_once(cli):
    copy = "COPY INTO t FROM 'in' FILEFORMAT = CSV FORMAT_OPTIONS ('header' = 'true'); REFRESH TABLE t"
    cli.write("in/a.csv", "name,id\na,1\n")
    cli.run("sql", f"CREATE TABLE t (id BIGINT, name STRING); {copy}")
    cli.write("in/b.csv", "name,id\nb,2\n")
    cli.run("sql", f"{copy}; {copy}")
    assert rows(cli, "SELECT * FROM t ORDER BY id") == [(1, "a"), (2, "b")]


def test_schema_hints_do_not_move_a_column(cli):
    cli.write("in/a.csv", "a,b,c\n1,2,3\n")
    (row,) = cli.json("sql", "SELECT * FROM read_files('in', header => true, schemaHints => 'd INT, c STRING')")
    assert list(row.items()) == [("a", 1), ("b", 2), ("c", "3"), ("d", None)]


def test_copy_into_with_another_pattern_loads_its_files(cli):
    cli.write("in/a.json", [{"id": 1}])
    cli.write("in/b.json", [{"id": 2}])
    copies = [f"COPY INTO t FROM 'in' FILEFORMAT = JSON PATTERN = '{name}*'" for name in "ab"]
    cli.run("sql", ";".join(["CREATE TABLE t (id BIGINT)", *copies]))
    assert rows(cli, "SELECT * FROM t ORDER BY id") == [(1,), (2,)]


def test_strings_from_files_can_be_divided(cli):
    assert rows(cli, "SELECT a / b FROM VALUES ('10', '4') v(a, b)") == [(2.5,)]


def test_a_corrupt_record_column_is_accepted_unless_the_schema_has_it(cli):
    cli.write("in/a.csv", "id\n1\n")
    read = "SELECT * FROM read_files('in', mode => 'PERMISSIVE', columnNameOfCorruptRecord => 'broken'"
    assert cli.json("sql", f"{read})") == [{"id": 1}]
    assert "rescuedDataColumn" in cli.fails("sql", f"{read}, schema => 'id INT, Broken STRING')", code=None)


def test_a_schema_can_have_triple_quotes(cli):
    cli.write("in/a.csv", "id,n\n1,2\n")
    assert rows(cli, 'SELECT * FROM read_files("in", schemaHints => """n STRING""")') == [(1, "2")]


def test_a_table_without_a_key_stores_a_tombstone_threshold(cli):
    cli.write("in/a.json", [{"id": 1}])
    key = "pipelines.cdc.tombstoneGCThresholdInSeconds"
    cli.run("sql", f"CREATE STREAMING TABLE t TBLPROPERTIES ('{key}' = '60') AS SELECT * FROM STREAM read_files('in')")
    assert rows(cli, "SELECT * FROM t") == [(1,)]
    assert (key, "60") in rows(cli, "SHOW TBLPROPERTIES t")
