"""Runs the installed Airflow on loopback."""

import asyncio
import json
import os
import secrets
import signal
import sqlite3
import subprocess
from contextlib import ExitStack, closing, contextmanager
from importlib import import_module
from importlib.metadata import version
from pathlib import Path

import pytest

IS_AIRFLOW_2 = version("apache-airflow").startswith("2.")


@contextmanager
def running_airflow(request, dag_file):
    """Starts the scheduler, the triggerer and Airflow 3's API server. Yields a function that queries their database."""
    monkeypatch, free_port, eventually = map(request.getfixturevalue, ("monkeypatch", "free_port", "eventually"))
    home, port = Path(os.environ["AIRFLOW_HOME"]), free_port()
    has_api_server = not IS_AIRFLOW_2
    settings = {
        "API__HOST": "127.0.0.1",
        "API__PORT": str(port),
        "API__BASE_URL": f"http://127.0.0.1:{port}",
        "API__WORKERS": "1",
        "API_AUTH__JWT_SECRET": secrets.token_hex(32),
        "CORE__DAGS_FOLDER": str(Path(__file__).parent / "dags" / dag_file),
        "CORE__LOAD_EXAMPLES": "false",
        "CORE__PARALLELISM": "1",
        "OPENLINEAGE__EXECUTION_TIMEOUT": "120",
    }
    for name, value in settings.items():
        monkeypatch.setenv(f"AIRFLOW__{name}", value)
    subprocess.run(["airflow", "db", "migrate"], check=True)
    subprocess.run(["airflow", "dags", "reserialize"], check=True)
    commands = [["scheduler", "--skip-serve-logs"], ["triggerer", "--skip-serve-logs"]]
    with ExitStack() as stack:
        for command in [["api-server"], *commands] if has_api_server else commands:
            log = stack.enter_context((home / f"{command[0]}.log").open("w"))
            process = subprocess.Popen(["airflow", *command], stdout=log, stderr=log, start_new_session=True)
            stack.enter_context(process)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
        if has_api_server:
            eventually(lambda: "startup complete" in (home / "api-server.log").read_text(), 300)
        database = stack.enter_context(closing(sqlite3.connect(home / "airflow.db", timeout=60, isolation_level=None)))
        yield lambda query: database.execute(query).fetchall()


def deferred_trigger(task, context):
    """Returns the trigger as the triggerer would rebuild it."""
    from tidegate.airflow._sdk import TaskDeferred

    with pytest.raises(TaskDeferred) as deferred:
        task.execute(context)
    path, arguments = deferred.value.trigger.serialize()
    module, _, name = path.rpartition(".")
    return getattr(import_module(module), name)(**json.loads(json.dumps(arguments)))


def first_event(trigger):
    async def wait():
        return [event.payload async for event in trigger.run()]

    [event] = asyncio.run(wait())
    return event
