"""Runs one dbt command for each line of input, because importing dbt takes longer than most commands."""

import json
import sys

from dbt.cli.main import dbtRunner

responses, sys.stdout = sys.stdout, sys.stderr
for line in sys.stdin:
    events = []
    outcome = dbtRunner(callbacks=[events.append]).invoke([*json.loads(line), "--quiet"])
    printed = "\n".join(event.info.msg for event in events if event.info.level != "debug")
    print(json.dumps([outcome.success, f"{printed}\n{outcome.exception or ''}"]), file=responses, flush=True)
