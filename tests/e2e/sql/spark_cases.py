"""Expressions and queries whose answers are recorded from Spark, and the comparison with Tidegate's answers.

tests/full/spark-expressions records them. An answer has an `expression` or a `query`, and `rows` or an `error`.
"""

import json
import math
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

RECORDED = Path(__file__).with_name("spark_answers.jsonl")

COLUMNS = {
    "id": ("INT", ["1", "2", "3", "4", "5"]),
    "word": ("STRING", ["' Ann-Marie d\\'Été '", "'a,b,,C_9'", "''", "'x1 y22\\tz\\n'", "NULL"]),
    "digits": ("STRING", ["'007'", "'-12'", "' 3 '", "'0'", "NULL"]),
    "moment": (
        "STRING",
        ["'2024-03-10T02:30:00.5+01:00'", "'1969-12-31 23:59:59'", "'2024-2-9'", "'9999-12-31'", "NULL"],
    ),
    "doc": (
        "STRING",
        [
            """'{"z":1,"a":{"y":2.50,"b":[1,2]},"s":"é\\\\n","t":1704448800}'""",
            """'{"z":"7", "a": [{"b":1},{"b":null},{"b":3}], "t":"2024-01-05 10:00:00"}'""",
            """'{"z":'""",
            """"{'z':4,'s':true,'a':null}\"""",
            "NULL",
        ],
    ),
    "tiny": ("TINYINT", ["1", "-2", "3", "100", "NULL"]),
    "n": ("INT", ["7", "-7", "0", "45", "NULL"]),
    "big": ("BIGINT", ["3000000000", "-5", "1", "9007199254740993", "NULL"]),
    "price": ("DECIMAL(10,2)", ["10.25", "-3.35", "0.5", "99999.99", "NULL"]),
    "wide": ("DECIMAL(38,18)", ["1.000000000000000005", "-12345678.5", "0", "0.000000015", "NULL"]),
    "ratio": ("DOUBLE", ["2.5", "-0.00012", "100", "12345678.9", "NULL"]),
    "single": ("FLOAT", ["0.1", "-1.5", "'NaN'", "1024", "NULL"]),
    "flag": ("BOOLEAN", ["true", "false", "false", "true", "NULL"]),
    "d": ("DATE", ["'2024-01-31'", "'2024-02-29'", "'1965-01-03'", "'1999-12-31'", "NULL"]),
    "ts": (
        "TIMESTAMP",
        [
            "'2024-03-10 02:30:15.123456'",
            "'2024-10-27 02:30:00'",
            "'1969-12-31 23:59:59.5'",
            "'2200-07-04 12:00:00'",
            "NULL",
        ],
    ),
    "ntz": (
        "TIMESTAMP_NTZ",
        ["'2024-02-29 00:00:00'", "'2023-12-31 23:59:59.999'", "'2000-01-01'", "'2024-06-01 13:05:09'", "NULL"],
    ),
    "tags": ("ARRAY<STRING>", ["array('x', 'y', 'x')", "array()", "array('b', NULL, 'a')", "array('')", "NULL"]),
    "counts": ("ARRAY<INT>", ["array(3, 1, 2)", "array(7, 7)", "array(NULL)", "array(0, 45, NULL)", "NULL"]),
    "attrs": ("MAP<STRING, INT>", ["map('x', 1, 'y', 2)", "map('a', NULL)", "map('', 0)", "map('z', 9)", "NULL"]),
    "addr": (
        "STRUCT<city: STRING, zip: INT>",
        ["struct('Goa', 403)", "struct(NULL, 1)", "struct('Oslo', NULL)", "struct('', 0)", "NULL"],
    ),
}

ROWS = ", ".join(
    "(" + ", ".join(f"CAST({values[row]} AS {kind})" for kind, values in COLUMNS.values()) + ")" for row in range(5)
)
TABLE = f"SELECT * FROM VALUES {ROWS} AS t({', '.join(COLUMNS)})"

EXPRESSIONS = RECORDED.with_name("spark_expressions.txt").read_text(encoding="utf-8").splitlines()
QUERIES = RECORDED.with_name("spark_queries.txt").read_text(encoding="utf-8").splitlines()

NO_ANSI = "SET spark.sql.ansi.enabled = false"
RECORDED_NO_ANSI = RECORDED.with_name("spark_answers_no_ansi.jsonl")
EXPRESSIONS_NO_ANSI = RECORDED.with_name("spark_expressions_no_ansi.txt").read_text(encoding="utf-8").splitlines()
QUERIES_NO_ANSI = RECORDED.with_name("spark_queries_no_ansi.txt").read_text(encoding="utf-8").splitlines()

Answer = dict[str, Any]
# Returns the rows of a query, or None if it fails.
Runner = Callable[[str], list[list[Any]] | None]

# The last digits of these depend on the platform's mathematical library, or on Java's version.
FLOAT_TOLERANCE = 1e-14
BATCH = 25


def load(path: Path) -> list[Answer]:
    return [json.loads(line) for line in path.read_text(encoding="utf-8").split("\n") if line]


def select(expressions: list[str]) -> str:
    """Each value with its type, as text."""
    cells = (
        f"concat(typeof({text}), ' ', '=' || CAST({text} AS STRING)) AS c{n}" for n, text in enumerate(expressions)
    )
    return f"SELECT {', '.join(cells)} FROM t"


def is_equal(found: Any, expected: Any) -> bool:
    if isinstance(found, list) and isinstance(expected, list):
        return len(found) == len(expected) and all(map(is_equal, found, expected, strict=True))
    if found != expected and all(str(value).startswith("double =") for value in (found, expected)):
        a, b = (float(value.removeprefix("double =")) for value in (found, expected))
        return a != b and math.isclose(a, b, rel_tol=FLOAT_TOLERANCE)
    if found != expected and all(str(value).startswith("float =") for value in (found, expected)):
        # Before version 19, Java writes some numbers with more digits than identify them.
        a, b = (float(value.removeprefix("float =")) for value in (found, expected))
        return a != b and struct.pack("f", a) == struct.pack("f", b)
    return bool(found == expected)


def compare_batch(run: Runner, answers: list[Answer]) -> Iterator[tuple[Answer, Any]]:
    rows = run(select([answer["expression"] for answer in answers]) + " ORDER BY id")
    if rows is None and len(answers) > 1:
        yield from compare_batch(run, answers[: len(answers) // 2])
        yield from compare_batch(run, answers[len(answers) // 2 :])
        return
    for column, answer in enumerate(answers):
        found = rows and [[row[column]] for row in rows]
        if not is_equal(found, answer.get("rows")):
            yield answer, found


def differences(run: Runner, answers: list[Answer]) -> Iterator[tuple[Answer, Any]]:
    """The answers that Tidegate does not give, each with its own rows."""
    values = [answer for answer in answers if "expression" in answer and "rows" in answer]
    for start in range(0, len(values), BATCH):
        yield from compare_batch(run, values[start : start + BATCH])
    for answer in answers:
        if "query" in answer:
            if not is_equal(found := run(answer["query"]), answer.get("rows")):
                yield answer, found
        elif "error" in answer:
            yield from compare_batch(run, [answer])
