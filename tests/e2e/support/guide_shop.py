"""The database and the connector of the Debezium guide, with changes that share their `updated_at`."""

import json
import re
from pathlib import Path

TABLES = ("customers", "orders")
# A delete carries `updated_at` only in `orders`. In `customers`, it has Debezium's filler.
SHOP_SCHEMA = """
CREATE TABLE customers (id bigint PRIMARY KEY, state text DEFAULT 'open', n bigint, updated_at timestamptz NOT NULL);
CREATE TABLE orders (LIKE customers INCLUDING ALL);
ALTER TABLE orders REPLICA IDENTITY FULL;
INSERT INTO customers SELECT i, NULL, 0, date_trunc('second', now()) FROM generate_series(0, 20) i;
INSERT INTO orders TABLE customers;
CREATE PUBLICATION debezium FOR TABLE public.customers, public.orders;
"""


def connector_settings():
    """Those of the guide, without the database's address and login."""
    guide = (Path(__file__).parents[3] / "docs/guides/debezium-kafka.md").read_text()
    config = json.loads(re.search(r'title="connector.json"\n(.*?)```', guide, re.S)[1])["config"]
    return {name: value for name, value in config.items() if not name.startswith("database.")}


def rapid_changes(pick, mark):
    """A script that changes the keys 1 to 20 several times a second, and finally sets `n` of key 0 to `mark`."""
    now, lines = "date_trunc('second', clock_timestamp())", []
    for _ in range(600):
        table, key = pick.choice(TABLES), pick.randint(1, 20)
        values = ", ".join([pick.choice(["'paid'", "'closed'", "'open'", "NULL"]), str(pick.randrange(3)), now])
        upsert = f"""INSERT INTO {table} VALUES ({key}, {values})
            ON CONFLICT (id) DO UPDATE SET (state, n, updated_at) = ({values});"""
        lines += [
            f"DELETE FROM {table} WHERE id = {key};" if pick.random() < 0.3 else upsert,
            "SELECT pg_sleep(0.002);",
        ]
    return "\n".join(lines + [f"UPDATE {table} SET n = {mark}, updated_at = {now} WHERE id = 0;" for table in TABLES])


def rows_query(table):
    return f"SELECT json_agg(r ORDER BY id) FROM (SELECT id, state, n FROM {table}) r"
