"""Runs the same queries in a database and on its mirror."""

import re


def source_rows(db, query):
    return [re.split(r"[|\t]", line) for line in db.sql(query).splitlines()]


def mirror_result(db, query):
    """The rows, and whether the query warns."""
    done = db.cli.run("sql", f"USE SCHEMA shop; {query}", "-o", "csv")
    return [line.split(",") for line in done.stdout.splitlines()[1:]], "VIEW_INEXACT" in done.stderr


def assert_only_differences_warn(db, queries):
    """The rows of the tables must show each difference that a query can have."""
    wrong = {}
    for query in queries:
        rows, warns = mirror_result(db, query)
        if warns == (rows == source_rows(db, query)):
            wrong[query] = "warns without need" if warns else "differs silently"
    assert not wrong, wrong


def selecting(*conditions):
    return [f"SELECT id FROM t WHERE {condition} ORDER BY id" for condition in conditions]


def declare_views(db, **queries):
    script = (f"CREATE OR REPLACE MATERIALIZED VIEW {name} TRIGGER ON UPDATE AS {sql}" for name, sql in queries.items())
    done = db.cli.run("sql", "USE SCHEMA shop;" + ";".join(script))
    return done.stdout + done.stderr
