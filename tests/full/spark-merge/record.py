"""Runs the MERGE cases and the scripts on Delta for Spark, and compares the results with the recorded ones."""

import argparse
import json
import os
import re
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from merge_cases import CASES, COLUMNS, RECORDED, Case
from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException
from script_cases import SUITES, comparable, results_file, scripts_of
from session import start_spark

# Runs one case in a directory of its own.
Runner = Callable[[Any, str], dict[str, Any]]


def error_class(error: Exception) -> str:
    """PySpark fails to convert some of Delta's errors, but still names their class."""
    classes = re.findall(r"DELTA_[A-Z_]+", str(error)) or re.findall(r"\[([A-Z_.]{8,})\]", str(error))
    return classes[0] if classes else type(error).__name__


def merge_result(spark: Any, table: str, case: Case) -> dict[str, Any]:
    frame = spark.sql(f"VALUES {case.target}" if case.target else "VALUES (0, 0, 0) LIMIT 0")
    columns = [column.split() for column in COLUMNS.split(",")]
    casts = [f"cast(col{n} AS {kind}) AS {name}" for n, (name, kind) in enumerate(columns, 1)]
    frame.selectExpr(*casts).coalesce(1).write.format("delta").save(table)
    spark.sql(case.view())
    try:
        counts = spark.sql(case.statement(f"delta.`{table}`")).collect()[0].asDict()
    except (PySparkException, Py4JJavaError) as error:
        return {"error": error_class(error)}
    after = spark.sql(f"SELECT * FROM delta.`{table}` ORDER BY id, v, n").collect()
    return {"counts": counts, "rows": [list(row) for row in after]}


def script_result(spark: Any, directory: str, statements: list[str]) -> dict[str, Any]:
    session, schema = spark.newSession(), Path(directory).name
    session.sql(f"CREATE SCHEMA {schema} LOCATION '{directory}'")
    session.sql(f"USE {schema}")

    result: dict[str, Any] = {}
    for number, statement in enumerate(statements):
        try:
            session.sql(statement).collect()
        except (PySparkException, Py4JJavaError) as error:
            result = {"failed": number, "error": error_class(error)}
            break
    if session.catalog.tableExists("t"):
        result["rows"] = comparable(row.asDict(recursive=True) for row in session.table("t").collect())
    return result


def runners() -> dict[Path, dict[str, Runner]]:
    """The cases of each file of results."""
    files: dict[Path, dict[str, Runner]] = {
        RECORDED: {name: partial(merge_result, case=case) for name, case in CASES.items()}
    }
    for suite in SUITES:
        scripts = scripts_of(suite).items()
        files[results_file(suite)] = {name: partial(script_result, statements=script) for name, script in scripts}
    return files


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="record the results")
    parser.add_argument("--only", default="", metavar="REGEX", help="select cases by FILE/NAME")
    options = parser.parse_args()

    different, count = {}, 0
    with tempfile.TemporaryDirectory() as directory:
        # Spark creates its warehouse in the working directory.
        os.chdir(directory)
        spark = start_spark()
        for file, cases in runners().items():
            selected = [name for name in cases if re.search(options.only, f"{file.stem}/{name}")]
            results = {name: cases[name](spark, f"{directory}/{file.stem}_{name}") for name in selected}
            recorded = json.loads(file.read_text()) if file.exists() else {}
            if options.write and results:
                recorded |= results
                lines = (f"  {json.dumps(name)}: {json.dumps(recorded[name])}" for name in cases if name in recorded)
                file.write_text("{\n" + ",\n".join(lines) + "\n}\n")
            different |= {
                f"{file.stem}/{name}": found for name, found in results.items() if recorded.get(name) != found
            }
            count += len(results)
        spark.stop()

    if different:
        sys.exit(f"Delta for Spark differs from the recorded results: {different}")
    print(f"{count} recorded results agree with Delta for Spark")


if __name__ == "__main__":
    main()
