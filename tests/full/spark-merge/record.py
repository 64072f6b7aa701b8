"""Runs the MERGE cases on Delta for Spark and compares the results with the recorded ones; `--write` records them."""

import json
import re
import sys
import tempfile
from typing import Any

from merge_cases import CASES, COLUMNS, RECORDED, Case
from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException
from session import start_spark


def result_of(spark: Any, table: str, case: Case) -> dict[str, Any]:
    frame = spark.sql(f"VALUES {case.target}" if case.target else "VALUES (0, 0, 0) LIMIT 0")
    columns = [column.split() for column in COLUMNS.split(",")]
    casts = [f"cast(col{n} AS {kind}) AS {name}" for n, (name, kind) in enumerate(columns, 1)]
    frame.selectExpr(*casts).coalesce(1).write.format("delta").save(table)
    spark.sql(case.view())
    try:
        counts = spark.sql(case.statement(f"delta.`{table}`")).collect()[0].asDict()
    except (PySparkException, Py4JJavaError) as error:
        # PySpark fails to convert some of Delta's errors, but still names their class.
        classes = re.findall(r"DELTA_[A-Z_]+", str(error)) or re.findall(r"\[([A-Z_.]{8,})\]", str(error))
        return {"error": classes[0]}
    after = spark.sql(f"SELECT * FROM delta.`{table}` ORDER BY id, v, n").collect()
    return {"counts": counts, "rows": [list(row) for row in after]}


def main() -> None:
    spark = start_spark()
    with tempfile.TemporaryDirectory() as directory:
        results = {name: result_of(spark, f"{directory}/{name}", case) for name, case in CASES.items()}
    spark.stop()
    if sys.argv[1:] == ["--write"]:
        lines = (f"  {json.dumps(name)}: {json.dumps(result)}" for name, result in results.items())
        RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    recorded = json.loads(RECORDED.read_text())
    different = {name: result for name, result in results.items() if recorded.get(name) != result}
    if different:
        sys.exit(f"Delta for Spark differs from {RECORDED.name}: {different}")
    print(f"{len(results)} recorded MERGE results agree with Delta for Spark")


if __name__ == "__main__":
    main()
