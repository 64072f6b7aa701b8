"""Values that a text export must escape, and the comparison of its table with the database."""

import base64

TEXTS = ["ends with CR\r", "", "\\N", "NULL", "a\tb,c|d", "a\nb\r\nc\n", "back\\", '"quoted"', '"open', "\\.", " ż🙂 "]
TEXTS += ["".join(map(chr, range(1, 128))), "\\x41\\101"]
BYTES = [bytes(range(256)), b"", b"\\N", b"abcd"]
SCHEMA = [{"name": "id", "type": "long"}, {"name": "data", "type": "binary"}, {"name": "note", "type": "string"}]


def hex_rows(cli, table: str, file, **source) -> list[str]:
    """Loads a file, and returns `ID:DATA:NOTE` for each row, in hex and with `-` for NULL."""
    cli.create({"name": table, "schema": SCHEMA, "keys": ["id"], "sequence_by": "id", "source": source})
    assert not cli.apply(table, file).get("warnings")
    rows = []
    for row in cli.rows(table):
        data = "-" if row["data"] is None else base64.b64decode(row["data"]).hex()
        note = "-" if row["note"] is None else row["note"].encode().hex()
        rows.append(f"{row['id']}:{data}:{note}")
    return rows


def rows_by_init(cli, table: str, file, export: str) -> list[tuple]:
    """Loads a file with the spec that `init` writes for it."""
    spec = cli.run("init", file, "--name", table, "--mode", "append").stdout
    assert f"  text_export: {export}\n" in spec
    cli.create(spec)
    cli.apply(table, file)
    return sorted(tuple(row.values()) for row in cli.json("read", table))
