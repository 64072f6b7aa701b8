"""Derives the ids that make a task's writes safe to retry.

A batch id lasts as long as the task instance, because the table tells new files from those that it has applied.
A statement has no such content, so its retry id lasts only until the task is cleared, which asks to run it again.
"""

import hashlib
import itertools
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from .._parameters import blank_text
from ._sdk import AirflowException, get_current_context

# A batch id has at most 512 bytes, and a retry id 400. Each also needs room for its digest and numbers.
_BATCH_NAME_BYTES = 400
_RETRY_NAME_BYTES = 300

_QUERY_OR_SETTING = re.compile(
    r"[\s(]*($|(SELECT|WITH|FROM|VALUES|TABLE|SHOW|DESC|DESCRIBE|EXPLAIN|USE|SET|RESET|DECLARE)\b)"
    r"|\s*CREATE\s+(OR\s+REPLACE\s+)?TEMP(ORARY)?\s+VIEW\b",
    re.IGNORECASE,
)
# These can follow `WITH`.
_DML = re.compile(r"\b(INSERT|MERGE|UPDATE|DELETE)\b", re.IGNORECASE)

_WRITES_KEY = "tidegate_writes"

# All hooks and connections of a try share its numbers. The key is the task's part of the id, and the try.
_write_numbers: dict[tuple[str, int], Iterator[int]] = {}


def task_batch_id(context: Mapping[str, Any]) -> str:
    """Returns an id that is the same for every attempt of a task instance, and different for every other instance."""
    return _short_id(_instance(context), _BATCH_NAME_BYTES)


def next_retry_id(script: str) -> str | None:
    """Returns the id of the current task's next script that writes. Any other script has none, and takes no number.

    A retry may run other queries than the first try did, so only writes are counted. The text decides, because the
    result does not show the earlier statements of a script, and a failed script has none.
    """
    context = _current_context()
    # Each poke of a rescheduled sensor is a new process with the same try, in which the numbers would start again.
    if context is None or getattr(context["task"], "reschedule", False) or not may_write(script):
        return None

    # Clearing a task changes `max_tries`. A run that is cleared or created again also has a new start, and a loop
    # that Airflow repeats has new task instances in another region.
    task = context["ti"]
    parts = [*_instance(context), str(task.max_tries), _run_start(context), str(getattr(task, "region_id", ""))]
    prefix = _short_id(parts, _RETRY_NAME_BYTES).replace("#", "_")

    # A task that defers resumes in a new process with the same try, so its numbers continue from XCom.
    may_resume = getattr(context["task"], "deferrable", False)
    key = prefix, task.try_number
    if key not in _write_numbers:
        _write_numbers.setdefault(key, itertools.count(1 + (_earlier_writes(task, key) if may_resume else 0)))
    number = next(_write_numbers[key])
    if may_resume:
        task.xcom_push(key=_WRITES_KEY, value=[*key, number])
    return f"{prefix}#{number}"


def _earlier_writes(task: Any, key: tuple[str, int]) -> int:
    index = -1 if task.map_index is None else task.map_index
    *stored_key, number = task.xcom_pull(task_ids=task.task_id, key=_WRITES_KEY, map_indexes=index) or [0]
    return int(number) if tuple(stored_key) == key else 0


def may_write(script: str) -> bool:
    """Whether a script has anything but queries and session statements."""
    code = blank_text(script)
    return bool(_DML.search(code)) or not all(map(_QUERY_OR_SETTING.match, code.split(";")))


def _current_context() -> Mapping[str, Any] | None:
    try:
        context: Mapping[str, Any] = get_current_context()
    except (AirflowException, RuntimeError):
        # This is how Airflow 2 and 3 report that no task is executing, as in a callback or a trigger.
        return None
    return context


def _instance(context: Mapping[str, Any]) -> list[str]:
    task = context["ti"]
    parts = [task.dag_id, task.task_id, task.run_id, str(-1 if task.map_index is None else task.map_index)]
    # The iterations of a loop share all of these.
    if (loop := context.get("loop")) and loop.index > 1:
        parts.append(f"iteration {loop.index}")
    return parts


def _run_start(context: Mapping[str, Any]) -> str:
    start = context["dag_run"].start_date
    return str(start.timestamp()) if start else ""


def _short_id(parts: list[str], name_bytes: int) -> str:
    # Airflow's ids can exceed the limit, so the digest is what keeps the result unique.
    readable = "/".join(parts[:3]).encode()[:name_bytes].decode(errors="ignore")
    return f"airflow/{readable}/{hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]}"
