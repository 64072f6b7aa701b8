"""Files that PostgreSQL's COPY writes in text format."""

import pytest
from support.text_exports import BYTES, TEXTS, hex_rows, rows_by_init


@pytest.fixture
def export(db):
    if db.server.version < 15:
        pytest.skip("the text format has headers from PostgreSQL 15")
    rows = [
        f"({key}, '\\x{BYTES[key % len(BYTES)].hex()}', convert_from('\\x{text.encode().hex()}', 'UTF8'))"
        for key, text in enumerate(TEXTS)
    ]
    db.sql(f"CREATE TABLE t (id int, data bytea, note text); INSERT INTO t VALUES {', '.join(rows)}, (99, NULL, NULL)")

    def write(columns="*", options=""):
        file = db.cli.cwd / "export.tsv"
        db.admin(f"COPY (SELECT {columns} FROM t) TO '{file}' {options}")
        return file

    return write


@pytest.mark.core
def test_the_table_has_the_values_of_the_database(db, cli, export):
    cells = "id, coalesce(encode(data, 'hex'), '-'), coalesce(encode(convert_to(note, 'UTF8'), 'hex'), '-')"
    expected = db.sql(f"SELECT concat_ws(':', {cells}) FROM t ORDER BY id").splitlines()
    for number, options in enumerate(["", "(HEADER)", "(DELIMITER '|')", "(HEADER, DELIMITER ',')"]):
        file = export(options=options)
        assert hex_rows(cli, f"t{number}", file, text_export="postgres", header="HEADER" in options) == expected

    # An empty string of a single column is an empty line.
    cli.create({"name": "notes", "mode": "append", "source": {"text_export": "postgres"}})
    cli.apply("notes", export("note", "(HEADER)"))
    assert {row["note"] for row in cli.json("read", "notes")} == {*TEXTS, None}


def test_init_writes_the_setting_and_a_table_without_it_stops(cli, export):
    expected = [*enumerate(TEXTS), (99, None)]
    assert rows_by_init(cli, "named", export("id, note", "(HEADER)"), "postgres") == expected
    numbered = rows_by_init(cli, "numbered", export("id, NULL, NULL, note"), "postgres")
    assert numbered == [(key, None, None, text) for key, text in expected]

    file = export("id, replace(note, '\"', '') AS note", "(HEADER)")
    cli.create({"name": "unset", "mode": "append"})
    assert "source.text_export: postgres" in cli.fails("apply", "unset", file)
    cli.create({"name": "csv", "mode": "append", "source": {"text_export": "none"}})
    assert not cli.apply("csv", file).get("warnings")
