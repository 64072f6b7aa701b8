"""What the verification tests of PostgreSQL and MySQL share."""

import json
from typing import Any

from support.mirror import Mirror


def configure(db: Mirror, sections: str, **options: str) -> None:
    """Writes the pipeline file, with more top-level sections."""
    file = db.pipeline(**options)
    file.write_text(f"{file.read_text()}{sections}\n")


def verified(db: Mirror) -> dict[str, dict[str, Any]]:
    """The latest result of each table that has one."""
    output = db.cli.run("pipeline", "status", "shop", "-o", "json", code=None).stdout
    tables = json.loads(output or "{}").get("tables", [])
    return {table["table"].removeprefix("shop."): table["verified"] for table in tables if "verified" in table}


def statuses(db: Mirror) -> dict[str, str]:
    return {table: result["status"] for table, result in verified(db).items()}


def failed_sources(db: Mirror) -> list[str]:
    output = db.cli.run("pipeline", "status", "shop", "-o", "json", code=None).stdout
    return [state["source"] for state in json.loads(output)["source_tables"] if state["state"] == "failed"]


def last_equal(db: Mirror) -> list[str | None]:
    return [table.get("last_equal") for table in db.cli.json("pipeline", "status", "shop")["tables"]]


def verify_events(db: Mirror) -> list[str]:
    return [event["message"] for event in db.cli.json("pipeline", "events", "shop") if event["kind"] == "verify"]
