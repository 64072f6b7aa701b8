"""Changes several polled sources with hidden columns at once, and checks which tables continue, warn or stop."""

import re
from typing import NamedTuple

from support.mirror import Mirror
from support.mirror_hiding import HIDING, MARKER, SECRET, entry, sync, write_file

LENIENT = {"properties": {"hiddenColumns.strict": "false"}}
STRICT: dict = {"properties": {}}


class Case(NamedTuple):
    """`$T` stands for the case's table. The outcome is `continues`, `warns` or `stops`."""

    outcome: str
    change: str
    setup: str = "SELECT 1"
    settings: dict | None = None


def assert_outcomes(db: Mirror, cases: dict[str, Case], suffix: str = "", **settings: object) -> None:
    """The source of each case is named like its table, with the suffix. Weak evidence stops only a `STRICT` case."""
    db.cli.env["MASK"] = SECRET
    rows = ", ".join(f"({n}, '{MARKER}-mail{n}', '{MARKER}-ssn{n}', 'remark {n}')" for n in range(1, 13))
    create = "CREATE TABLE $T (id int PRIMARY KEY, email varchar(40), ssn varchar(40), note varchar(40))"
    entries = []
    for name, case in cases.items():
        db.sql(f"{create}; INSERT INTO $T VALUES {rows}; {case.setup}".replace("$T", name))
        own = HIDING | LENIENT | settings | (case.settings or {})
        entries.append(entry(db, name + suffix, name=f"shop.{name}", poll={}, **own))
    write_file(db, *entries)
    sync(db)
    for name, case in cases.items():
        db.sql(f"{case.change}; INSERT INTO $T (id) VALUES (99)".replace("$T", name))
    output = sync(db, code=None)
    assert "its hidden columns or its secret changed" not in output
    outcomes = {}
    for name in cases:
        if re.search(rf"table shop\.{name}: .*may hold hidden values", output):
            outcomes[name] = "stops"
            continue
        has_warning = f"table shop.{name}: warning[NEW_CLEAR_COLUMN]: column note" in output
        outcomes[name] = "warns" if has_warning else "continues"
        expected = db.sql(f"SELECT concat(id, coalesce(note, '')) FROM {name}{suffix}").splitlines()
        stored = [f"{row['id']}{row['note'] or ''}" for row in db.read(name).to_pylist()]
        assert sorted(stored) == sorted(expected), (name, output)
    assert outcomes == {name: case.outcome for name, case in cases.items()}, output
