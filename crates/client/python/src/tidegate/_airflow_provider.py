"""Registers the connection type with Airflow. Airflow reads this before it can import `tidegate.airflow`."""

from typing import Any


def provider_info() -> dict[str, Any]:
    return {
        "package-name": "tidegate",
        "name": "Tidegate",
        "description": "Loads and queries Delta Lake tables through Tidegate.",
        "connection-types": [{"connection-type": "tidegate", "hook-class-name": "tidegate.airflow.TidegateHook"}],
    }
