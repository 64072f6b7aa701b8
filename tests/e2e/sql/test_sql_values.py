"""Values that are only right if two features agree."""

import json

import pytest
from deltalake import DeltaTable

STREAM = "CREATE OR REFRESH STREAMING TABLE t {} AS SELECT {} FROM STREAM read_files('landing', format => 'json'{})"


@pytest.mark.parametrize(
    ("columns", "items"), [pytest.param("", "*", marks=pytest.mark.core), ("(id, price)", "id, price + 0 AS price")]
)
def test_a_flow_widens_a_column_that_it_inferred(cli, columns, items):
    copy = "CREATE OR REFRESH STREAMING TABLE copy AS SELECT * FROM STREAM t"
    for key, price in enumerate([30, 45.75, 5]):
        cli.write(f"landing/{key}.json", [{"id": key, "price": price}])
        cli.run("sql", f"{STREAM.format(columns, items, '')}; {copy}")
    for table in "t", "copy":
        assert sorted(row["price"] for row in cli.rows(table)) == [5, 30, 45.75]


@pytest.mark.parametrize("parts", [("(price BIGINT)", "*", ""), ("", "*", ", schemaHints => 'price BIGINT'")])
def test_a_flow_keeps_a_declared_integer(cli, parts):
    cli.write("landing/a.json", [{"id": 1, "price": 30}])
    cli.run("sql", STREAM.format(*parts))
    cli.write("landing/b.json", [{"id": 2, "price": 45.75}])
    assert "INVALID_VALUE" in cli.fails("sql", STREAM.format(*parts))


@pytest.mark.parametrize(("text", "values"), [("v,id\n\\N,1\nx,2\n", [None, "x"]), ("v,id\nNULL,1\n5,2\n", [None, 5])])
def test_a_query_fails_at_a_null_that_would_be_text(cli, text, values):
    cli.write("a.csv", text)
    query = "SELECT v FROM read_files('a.csv'{}) ORDER BY id"
    option = cli.fails("sql", query.format("")).partition("hint: set ")[2].partition(",")[0]
    assert [row["v"] for row in cli.json("sql", query.format(f", {option}"))] == values


def test_spark_s_rules_match_a_header_by_name_if_they_rescue_data(cli):
    cli.write("a.csv", "address,n\nMain St,1\n")
    options = "schema => 'id INT, address STRING, n INT', header => true, rescuedDataColumn => 'rest'"
    found = cli.json("sql", f"SET tidegate.fileRules = spark; SELECT * FROM read_files('a.csv', {options})")
    assert found == [{"id": None, "address": "Main St", "n": 1, "rest": None}]


@pytest.mark.core
def test_a_published_expression_has_the_type_of_its_column_and_no_zone(cli):
    generated = {"day DATE": "CAST(at AS DATE)", "net DECIMAL(10,2)": "price * 0.85", "twice INT": "n * 2"}
    columns = ", ".join(f"{column} GENERATED ALWAYS AS ({sql})" for column, sql in generated.items())
    cli.run("sql", f"CREATE TABLE t (at TIMESTAMP, price DECIMAL(10,2), n INT, {columns})")
    fields = json.loads(DeltaTable(cli.location("t")).schema().to_json())["fields"][3:]
    assert [field["metadata"]["delta.generationExpression"] for field in fields] == [
        "CAST(date_add(DATE '1970-01-01', CAST(floor(CAST(at AS BIGINT) / 86400) AS INT)) AS DATE)",
        "CAST(price * 0.85 AS decimal(10,2))",
        "n * 2",
    ]
