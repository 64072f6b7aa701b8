"""Debezium events for a table (id, v)."""

import json

START_MS = 1_700_000_000_000
DAY = 86_400


def spec(name="t", columns=None, source=None, **options):
    schema = [dict(name=n, type=t) for n, t in (columns or dict(id="long", v="string")).items()]
    keys = [] if options.get("mode") == "append" else ["id"]
    return dict(name=name, schema=schema, keys=keys, source=dict(format="debezium") | (source or {})) | options


def event(op, key, v, at=0, old=None, **source):
    row, time = dict(id=key, v=v), START_MS + at * 1000
    before = row if op == "d" else old and dict(id=key, v=old)
    source = dict(db="shop", table="t", ts_ms=time, snapshot="true" if op == "r" else "false") | source
    return dict(op=op, before=before, after=None if op == "d" else row, source=source, ts_ms=time + 5)


def pg(op, key, v, last_commit, lsn, **more):
    sequence = json.dumps([last_commit and str(last_commit), str(lsn)])
    return event(op, key, v, connector="postgresql", schema="public", lsn=lsn, sequence=sequence, **more)


def mysql(op, key, v, pos, row=0, file=7, **more):
    return event(op, key, v, **dict(connector="mysql", file=f"bin.{file:06}", pos=pos, row=row) | more)


def snapshot(rows, lsn, at=0):
    last = list(rows)[-1]
    return [pg("r", key, v, None, lsn, at=at, snapshot="last" if key == last else "true") for key, v in rows.items()]


def records(events, first=0):
    return [dict(topic="t", partition=0, offset=offset, value=value) for offset, value in enumerate(events, first)]


def values(cli, table="t"):
    return {row["id"]: row["v"] for row in cli.rows(table)}


def warnings(result):
    return [warning["code"] for warning in result["warnings"]]
