"""Runs statements on Parquet files with the DuckDB that PYTHONPATH names, which may not be that of the tests.

It reads JSON with the tables and the statements, and prints JSON with the CPU seconds and the rows of each statement.
"""

import json
import sys
import time

import duckdb


def main() -> None:
    request = json.load(sys.stdin)
    # One thread and no Delta log give DuckDB its least CPU time.
    database = duckdb.connect("peer.duckdb", config={"threads": "1", "autoinstall_known_extensions": "false"})
    for table in request["tables"]:
        database.execute(f"CREATE VIEW {table} AS FROM '{table}.parquet'")

    results = {}
    for name, statement in request["statements"].items():
        seconds = []
        for _ in range(request["rounds"]):
            database.execute(statement["before"] + "; CHECKPOINT")
            start = time.process_time()
            rows = database.execute(statement["timed"]).fetchall()
            database.execute("CHECKPOINT")
            seconds.append(time.process_time() - start)
        if statement["check"]:
            rows = database.execute(statement["check"]).fetchall()
        results[name] = {"seconds": min(seconds), "rows": rows}
    json.dump({"version": duckdb.__version__, "results": results}, sys.stdout, default=str)


if __name__ == "__main__":
    main()
