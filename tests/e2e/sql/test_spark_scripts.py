"""Scripts against the results recorded from Delta for Spark."""

import json

import pyarrow
import pytest
from pyarrow import flight
from script_cases import SUITES, comparable, results_file, scripts_of
from scripts_structs import REFUSED


def result_of(client, schema, statements):
    """Each request repeats the statements that changed the session."""
    session = [f"USE {schema}"]

    def sql(statement):
        ticket = flight.Ticket(json.dumps({"sql": "; ".join([*session, statement])}))
        return client.do_get(ticket).read_all().to_pylist()

    result = {}
    for number, statement in enumerate(statements):
        try:
            sql(statement)
        except pyarrow.ArrowException as error:
            assert "INTERNAL" not in str(error), statement
            result["failed"] = number
            break
        if statement.startswith(("SET ", "RESET ", "CREATE TEMP")):
            session.append(statement)
    if sql("SHOW TABLES LIKE 't'"):
        result["rows"] = comparable(sql("SELECT * FROM t"))
    return result


@pytest.mark.parametrize("suite", [pytest.param(SUITES[0], marks=pytest.mark.core), *SUITES[1:]])
def test_scripts_give_the_rows_of_delta_for_spark_or_also_fail(serve, suite):
    client = flight.connect(f"grpc://127.0.0.1:{serve().port}")
    recorded = json.loads(results_file(suite).read_text())
    expected = {name: {key: result[key] for key in result.keys() - {"error"}} for name, result in recorded.items()}
    if suite == "scripts_structs":
        scripts = scripts_of(suite)
        expected |= {name: result_of(client, f"kept_{name}", scripts[name][:1]) | {"failed": 1} for name in REFUSED}
        # Spark refuses this, but fields without names have only one meaning.
        expected["update_unnamed"] = {"rows": [{"id": 1, "s": {"a": 10, "b": 20}}]}
    found = {name: result_of(client, f"case_{name}", script) for name, script in scripts_of(suite).items()}
    assert found == expected
