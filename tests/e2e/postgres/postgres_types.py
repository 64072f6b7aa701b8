"""A table with every mapped type, and rows with their edge cases."""

import os
import subprocess


def is_version_14():
    """It has no negative scales."""
    chosen = os.environ.get("TIDEGATE_TEST_POSTGRES")
    return bool(chosen) and b" 14." in subprocess.check_output([f"{chosen}/psql", "--version"])


SETUP = """
CREATE TYPE mood AS ENUM ('sad', 'happy');
CREATE TYPE pair AS (a int, b text);
CREATE DOMAIN price AS numeric(10, 2);
CREATE FUNCTION large(seed int) RETURNS text LANGUAGE sql IMMUTABLE
  AS 'SELECT string_agg(md5(seed || ''-'' || n), '''') FROM generate_series(1, 100) n';
"""

# The source type, its Delta type, and values.
TYPES = [
    ("boolean", "boolean", ["true", "false"]),
    ("smallint", "short", ["-32768", "32767"]),
    ("integer", "integer", ["-2147483648", "0"]),
    ("bigint", "long", ["-9223372036854775808", "9223372036854775807"]),
    ("real", "float", ["0.1", "NaN", "-Infinity", "1e-45"]),
    ("double precision", "double", ["0.30000000000000004", "-0", "Infinity", "1.7976931348623157e308"]),
    ("numeric(38, 10)", "decimal(38,10)", ["-9999999999999999999999999999.9999999999", "0"]),
    ("numeric(50, 2)", "decimal(18,6)", ["123456789012.67"]),
    *([] if is_version_14() else [("numeric(3, -2)", "decimal(18,6)", ["12300"])]),
    ("numeric", "decimal(18,6)", ["1.500", "-0.000001"]),
    ("price", "decimal(10,2)", ["19.90"]),
    ("date", "date", ["0001-01-01", "9999-12-31"]),
    ("timestamp", "timestamp_ntz", ["1969-12-31 23:59:59.999999", "2024-02-29 00:00:00"]),
    ("timestamptz", "timestamp", ["2024-03-31 02:30:00.5+02", "1800-01-01 00:00:00+00"]),
    ("time", "string", ["24:00:00", "01:02:03.000004"]),
    ("timetz", "string", ["01:02:03+05:30"]),
    ("interval", "string", ["1 year -2 days 03:04:05.6"]),
    ("bytea", "binary", ["", "\\x00ff5c0a"]),
    ("text", "string", ["", 'tab\there\nline\r \\ \\N "quote" \x08\x0b\x0c żółć 🙂', "\\N", "NULL"]),
    ("char(5)", "string", ["ab"]),
    ("uuid", "string", ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"]),
    ("json", "string", ['{"b":  1, "a": "\\n"}', "null"]),
    ("jsonb", "string", ['{"b": 1.10, "a": [null]}']),
    ("inet", "string", ["10.0.0.1/8"]),
    ("bit varying", "string", ["0101"]),
    ("money", "string", ["12.34"]),
    ("int4range", "string", ["[1,5)", "empty"]),
    ("mood", "string", ["happy"]),
    ("pair", "string", ['(1,"a b")']),
    ("integer[]", "array<integer>", ["{}", "{1,NULL,-3}"]),
    ("text[]", "array<string>", ['{"",NULL,"NULL","a,b","{c}","q\\"\\\\"," x "}']),
    ("bytea[]", "array<binary>", ['{"\\\\x00ff"}']),
    ("timestamptz[]", "array<timestamp>", ['{"2024-01-01 00:00:00+01"}']),
    ("price[]", "array<decimal(10,2)>", ["{1.50}"]),
    ("integer[][]", "string", ["{{1,2},{3,4}}"]),
    ("box[]", "string", ["{(1,1),(0,0);(2,2),(1,1)}"]),
]
COLUMNS = ", ".join(f"c{number} {name}" for number, (name, _, _) in enumerate(TYPES))


def rows(first):
    """Five rows for `VALUES`, with consecutive ids. The last is NULL throughout."""

    def row(index):
        values = [f"$${values[index]}$$" if index < len(values) else "NULL" for _, _, values in TYPES]
        return f"({first + index}, {', '.join(values)})"

    return ", ".join(row(index) for index in range(5))
