"""What dbt Core has no adapter interface for: `target.type`, and the warnings of a model in a run's summary.

Both wrap a function of dbt Core, and leave the profiles and results of other adapters as they are.
"""

import copy
import functools
import threading
from collections import defaultdict
from typing import Any

_warnings: dict[str, list[str]] = defaultdict(list)
_lock = threading.Lock()


def add_warning(node_id: str, message: str) -> None:
    """Makes the summary count a node as a warning. Its status in run_results.json stays `success`."""
    with _lock:
        if message not in _warnings[node_id]:
            _warnings[node_id].append(message)


@functools.cache
def present_target_type() -> None:
    """Makes `target.type` return a profile's `target_type`."""
    from dbt.config.profile import Profile

    original = Profile.to_target_dict

    def to_target_dict(profile: Profile) -> dict[str, Any]:
        target: dict[str, Any] = original(profile)
        if target["type"] == "tidegate":
            target["type"] = target["target_type"]
        return target

    Profile.to_target_dict = to_target_dict


@functools.cache
def summarize_warnings() -> None:
    from dbt.artifacts.schemas.results import NodeStatus
    from dbt.task import printer, run, runnable, seed

    original = printer.print_run_end_messages

    def print_run_end_messages(results: list[Any], *arguments: Any, **options: Any) -> None:
        with _lock:
            warned = dict(_warnings)
            _warnings.clear()
        shown = []
        for result in results:
            messages = warned.get(result.node.unique_id)
            if messages and result.status == NodeStatus.Success:
                result = copy.copy(result)
                result.status, result.message = NodeStatus.Warn, "\n  ".join(messages)
            shown.append(result)
        original(shown, *arguments, **options)

    for module in run, runnable, seed:
        module.print_run_end_messages = print_run_end_messages
