"""Compares Tidegate with a file of Spark's answers."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from spark_cases import NO_ANSI, TABLE, differences, load


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("answers", type=Path)
    parser.add_argument("--no-ansi", action="store_true")
    options = parser.parse_args()
    answers = load(options.answers)
    with tempfile.TemporaryDirectory() as directory:
        message = ""

        def run(sql: str) -> list[list[Any]] | None:
            nonlocal message
            sql = f"{NO_ANSI}; {sql}" if options.no_ansi else sql
            command = [os.environ["TIDEGATE_TEST_BINARY"], "-q", "-o", "jsonl", "sql"]
            done = subprocess.run(command, input=sql, capture_output=True, text=True, env={"TIDEGATE_LOCAL": directory})
            message = done.stderr.strip()
            if done.returncode not in (0, 1, 2) or "panicked" in message:
                return [["crashed"]]
            return (
                None if done.returncode else [list(json.loads(row).values()) for row in done.stdout.split("\n") if row]
            )

        if run(f"CREATE TABLE t AS {TABLE}") is None:
            sys.exit(message)
        count = 0
        for answer, found in differences(run, answers):
            count += 1
            print(answer.get("expression") or answer["query"])
            print(f"  Spark:    {answer.get('rows', answer.get('error'))}\n  Tidegate: {found or message}", flush=True)
    print(f"{count} of {len(answers)} answers differ")
    sys.exit(count > 0)


if __name__ == "__main__":
    main()
