"""Runs the operator and its trigger in the installed Airflow, without a scheduler. Usage: earlier_release.py BINARY"""

import asyncio
import json
import os
import sys
import tempfile
from pathlib import Path

import tidegate
from tidegate._local import LocalNode


def check(binary, directory):
    node = LocalNode(directory / "data", binary, None)
    os.environ["AIRFLOW_HOME"] = str(directory)
    os.environ["AIRFLOW_CONN_TIDEGATE_DEFAULT"] = json.dumps({"host": node.endpoint, "password": node.token})
    from tidegate.airflow import TidegateApplyOperator
    from tidegate.airflow._sdk import TaskDeferred

    lake = tidegate.connect(node.endpoint, token=node.token)
    lake.create_table({"name": "t", "keys": ["id"], "sequence_by": "seq"})
    for batch, rows in [("waits", 1), ("defers", 50_000)]:
        source = directory / f"{batch}.jsonl"
        source.write_text("".join(json.dumps({"id": f"{batch}{key}", "seq": 1}) + "\n" for key in range(rows)))
        options = {"deferrable": batch == "defers", "defer_after": 0, "poll_interval": 0.1}
        task = TidegateApplyOperator(task_id=batch, table="t", sources=str(source), batch_id=batch, **options)
        try:
            result = task.execute({})
            assert batch == "waits"
        except TaskDeferred as deferred:
            event = asyncio.run(first_event(deferred.trigger))
            result = task.execute_complete({}, event.payload)
        assert result["inserted"] == rows


async def first_event(trigger):
    async for event in trigger.run():
        return event


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        check(sys.argv[1], Path(scratch))
