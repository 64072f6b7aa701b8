"""A column of each type, with values at its limits."""

JSON = [
    """'{"b": [1, -2, 70000, -70000, 5000000000, 18446744073709551615, true, false, null], "aa": {"": {}}, "é": []}'""",
    "'[0.1, 1.0, -0.0, 1e14, 1e15, 1e16, 123456789012345678.0, 1234567890123456.7, 1e-15, 1e-16, 1.5e-7, 1.7e308]'",
    "json_array(concat('\"\\\\/😀', char(8, 9, 10, 12, 13, 1, 31, 127 USING utf8mb4)), 1.50, -0.001, b'101', x'00ff')",
    "json_array(DATE '2024-02-29', TIME '-838:59:58.5', TIMESTAMP '2024-01-01 01:02:03.4')",
    "json_array(CAST(repeat('x', 200) AS BINARY))",
    "json_object('large', repeat('x', 70000), 'n', 70000, 's', -5)",
    "'null'",
    "'\"text\"'",
]
TYPES = {
    "tinyint": ["-128", "127"],
    "tinyint(1)": ["0", "2"],
    "tinyint unsigned": ["255"],
    "smallint": ["-32768", "32767"],
    "smallint unsigned": ["65535"],
    "mediumint": ["-8388608", "8388607", "-1"],
    "mediumint unsigned": ["16777215"],
    "int": ["-2147483648"],
    "int unsigned zerofill": ["4294967295", "7"],
    "bigint": ["-9223372036854775808", "9223372036854775807"],
    "bigint unsigned": ["18446744073709551615", "1"],
    "year": ["0", "1901", "2155"],
    "float": ["1.2345678", "-3.4e38", "1e-40"],
    "double": ["0.1", "1.7976931348623157e308", "5e-324"],
    "decimal(5,2)": ["-999.99", "0", "0.05", "-0.05"],
    "decimal(9,9)": ["0.000000001", "-0.999999999"],
    "decimal(10,0) zerofill": ["0", "1000000000"],
    "decimal(38,10)": ["-" + "9" * 28 + "." + "9" * 10, "1000000000.000000001"],
    "decimal(65,30)": ["9" * 8 + "." + "9" * 30, "-1.5", "0"],
    "bit(1)": ["0", "1"],
    "bit(12)": ["0xabc", "1"],
    "bit(64)": ["0xffffffffffffffff", "0"],
    "date": ["'0001-01-01'", "'9999-12-31'", "'0000-00-00'"],
    "datetime": ["'1000-01-01 00:00:00'", "'0000-00-00'", "'1969-12-31 23:59:59'"],
    "datetime(1)": ["'2024-02-29 12:00:00.9'"],
    "datetime(3)": ["'2024-02-29 12:00:00.001'"],
    "datetime(6)": ["'9999-12-31 23:59:59.999999'"],
    "timestamp NULL": ["'1970-01-01 00:00:01'", "0"],
    "timestamp(4) NULL": ["'2038-01-19 03:14:07.9999'"],
    "time": ["'-838:59:59'", "'838:59:59'", "0"],
    "time(2)": ["'-00:00:00.01'", "'-01:02:03.45'", "'25:00:00.5'"],
    "time(3)": ["'-00:00:01.001'", "'-00:00:01'"],
    "time(6)": ["'-838:59:58.999999'", "'00:00:00.000001'"],
    "char(5)": ["'ab  '", "''", "'😀'"],
    "char(255)": ["repeat('é', 255)"],
    "varchar(10)": ["'trailing '", "'a\\0\\n\\t\\\\'"],
    "varchar(300)": ["repeat('😀', 300)"],
    "varchar(9) CHARSET latin1": ["'é€ÿ'", "x'81'"],
    "varchar(9) CHARSET ascii": ["'plain'"],
    "varchar(9) CHARSET cp1251": ["'привет'"],
    "varchar(9) CHARSET sjis": ["'表ｱa'"],
    "varchar(9) CHARSET ujis": ["'日ｱ丂'"],
    "char(9) CHARSET utf16": ["'😀é '"],
    "varchar(9) CHARSET utf32": ["'😀'"],
    "tinytext": ["'t'"],
    "longtext": ["repeat('long', 500)"],
    "binary(4)": ["x'0100'", "''", "x'20202020'"],
    "varbinary(4)": ["x'ff00'"],
    "mediumblob": ["x'00fffe'", "''"],
    "enum('a','b,c','it''s','😀')": ["'b,c'", "'it''s'", "'😀'", "'invalid'"],
    "enum('é','z') CHARSET latin1": ["'é'"],
    "set('a','b','c','d','e','f','g','h','i')": ["''", "'i,a'"],
    "json": JSON,
    "geometry": ["ST_GeomFromText('POINT(1 2)', 4326)"],
}
COLUMNS = ", ".join(f"c{number} {kind}" for number, kind in enumerate(TYPES))
# MariaDB would reject the binary JSON values.
LENIENT = "SET sql_mode = 'ALLOW_INVALID_DATES' /*M! , check_constraint_checks = 0 */"
VARIANTS = len(JSON) + 1


def row(key, variant):
    """One of `VARIANTS` rows, the last of which is all NULL. It needs the mode `LENIENT`."""
    is_null = variant % VARIANTS == VARIANTS - 1
    return f"({key}, {', '.join('NULL' if is_null else own[variant % VARIANTS % len(own)] for own in TYPES.values())})"


def rows(first):
    return ", ".join(row(first + variant, variant) for variant in range(VARIANTS))
