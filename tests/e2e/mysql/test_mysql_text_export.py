"""Files that MySQL writes with SELECT INTO OUTFILE."""

import contextlib

import pytest
from mysql_server import Database, Server
from support.text_exports import BYTES, TEXTS, hex_rows, rows_by_init

LAYOUTS = {
    "": "mysql",
    "FIELDS TERMINATED BY ','": "mysql",
    "LINES TERMINATED BY '\\r\\n'": "mysql",
    "FIELDS TERMINATED BY ',' OPTIONALLY ENCLOSED BY '\"'": "mysql_quoted",
    "FIELDS OPTIONALLY ENCLOSED BY '\"' LINES TERMINATED BY '\\r\\n'": "mysql_quoted",
}


@pytest.mark.core
def test_the_table_has_the_values_of_the_database(cli, tmp_path, mysql_template):
    texts = [*TEXTS, "NUL\x0012"]
    rows = [f"({key}, x'{BYTES[key % len(BYTES)].hex()}', x'{text.encode().hex()}')" for key, text in enumerate(texts)]
    with contextlib.closing(Server(tmp_path, mysql_template, secure_file_priv=tmp_path)) as server:
        db = Database(server, "shop", cli)
        db.sql("CREATE TABLE t (id int PRIMARY KEY, data blob, note text) CHARSET utf8mb4")
        db.sql(f"INSERT INTO t VALUES {', '.join(rows)}, (99, NULL, NULL)")
        cells = "id, coalesce(hex(data), '-'), coalesce(hex(note), '-')"
        expected = db.sql(f"SELECT lower(concat_ws(':', {cells})) FROM t ORDER BY id").splitlines()
        for number, options in enumerate(LAYOUTS):
            db.sql(f"SELECT * INTO OUTFILE '{tmp_path}/all{number}.txt' {options} FROM t")
            db.sql(f"SELECT id, note INTO OUTFILE '{tmp_path}/notes{number}.txt' {options} FROM t")

    for number, export in enumerate(LAYOUTS.values()):
        assert (
            hex_rows(cli, f"all{number}", tmp_path / f"all{number}.txt", text_export=export, header=False) == expected
        )
        found = rows_by_init(cli, f"notes{number}", tmp_path / f"notes{number}.txt", export)
        assert found == [*enumerate(texts), (99, None)]

    schema = [{"name": "id", "type": "long"}, {"name": "note", "type": "string"}]
    cli.create({"name": "unset", "mode": "append", "schema": schema, "source": {"header": False}})
    assert "source.text_export: mysql" in cli.fails("apply", "unset", tmp_path / "notes0.txt", code=None)
