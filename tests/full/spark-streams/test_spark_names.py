"""Spark reads each name and value in a printed statement as that one text."""

import pytest
from session import start_spark
from support.awkward_names import CONTROLS, QUOTES, SYNTAX, assert_printable, awkward_names


@pytest.fixture(scope="module")
def spark():
    with start_spark() as session:
        yield session


def test_spark_reads_the_location_in_table_connect(spark, cli):
    for name in awkward_names(4, QUOTES + SYNTAX + ["${spark.app.name}"] + CONTROLS):
        cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / name)
        cli.create({"name": "t", "keys": ["id"], "sequence_by": "seq"})
        statements = cli.run("table", "connect", "t", "--engine", "spark").stdout
        assert_printable(statements)
        location = statements.partition(" LOCATION ")[2].rstrip(";\n")
        assert spark.sql(f"SELECT {location}").first()[0] == cli.location("t")


def test_spark_opens_a_table_with_awkward_columns_and_values_in_an_awkward_directory(spark, cli):
    names = awkward_names(4)
    cli.env["TIDEGATE_LOCAL"] = str(cli.cwd / "it's a\\b $(touch ran)")
    cli.create({"name": "awkward", "keys": ["id"], "sequence_by": "seq"})
    row = {"id": 1, "seq": 1} | {name: name for name in names}
    cli.apply("awkward", [row])
    for statement in cli.run("table", "connect", "awkward", "--engine", "spark").stdout.splitlines():
        spark.sql(statement)
    assert spark.table("default.awkward").first().asDict() == row
