"""Runs SQL on a Sail server in this process, and prints the CPU seconds of each statement.

Each line of input is a JSON array: a file that the statement reads as the view `input`, its schema, and the statement.
"""

import json
import os
import sys
import time
import traceback
from pathlib import Path

from pysail.spark import SparkConnectServer
from pyspark.sql import SparkSession


def main():
    os.environ.setdefault("RUST_LOG", "warn")
    server = SparkConnectServer()
    server.start()
    spark = SparkSession.builder.remote(f"sc://127.0.0.1:{server.listening_address[1]}").getOrCreate()
    spark.conf.set("spark.sql.session.timeZone", "UTC")
    for line in sys.stdin:
        file, schema, statement = json.loads(line)
        form = {".csv": "csv", ".jsonl": "json", ".parquet": "parquet"}[Path(file).suffix]
        reader = spark.read.format(form).schema(schema)
        start = time.process_time()
        (reader.option("header", "true") if form == "csv" else reader).load(file).createOrReplaceTempView("input")
        spark.sql(statement).collect()
        print(time.process_time() - start, flush=True)


if __name__ == "__main__":
    # The server's threads would keep the process alive.
    try:
        main()
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
