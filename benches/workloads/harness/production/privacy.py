"""A masked table in the mirror of the production workload, with a history table and two views, and their erasures."""

import random
from collections.abc import Callable
from importlib import import_module
from typing import Any

from harness.cluster.stores import SeaweedStore

CUSTOMERS = 200
HIDDEN = "zqhidden"
HISTORY = "shop.customer_history"
SILVER = "silver.names"
GOLD = "gold.names"
SECRET = {"MASK_SECRET": "the secret of the production workload"}


class Customers:
    """`source` runs SQL in the mirrored database, and `call` runs a Tidegate command and returns its JSON."""

    name = "shop.customers"

    def __init__(self, source: Callable[[str], str], call: Callable[..., Any]) -> None:
        self.source = source
        self.call = call
        self.erased: set[int] = set()
        source(f"""
            CREATE TABLE customers (id int PRIMARY KEY, name text, email text, ssn text);
            INSERT INTO customers SELECT n, 'zq' || n || 'name', '{HIDDEN}@' || n, '{HIDDEN}-' || n
            FROM generate_series(1, {CUSTOMERS}) n;
        """)

    def add_to(self, pipeline: dict[str, Any]) -> dict[str, Any]:
        hiding = {"mask": {"email": "hash"}, "mask_secret": "env:MASK_SECRET", "except_column_list": ["ssn"]}
        tables = [
            {"match": "public.customers", "name": self.name, **hiding},
            {"match": "public.customers", "name": HISTORY, "stored_as_scd_type": 2, **hiding},
        ]
        views = [
            {"name": SILVER, "query": f"SELECT name, count(*) AS versions FROM {HISTORY} GROUP BY name"},
            {"name": GOLD, "query": f"SELECT name FROM {SILVER}"},
        ]
        return pipeline | {"tables": pipeline["tables"] + tables, "views": pipeline["views"] + views}

    def change_row(self, dice: random.Random) -> None:
        email = f"{HIDDEN}@{dice.getrandbits(32):x}"
        self.source(f"UPDATE customers SET email = '{email}' WHERE id = {dice.randint(1, CUSTOMERS)}")

    def erasure(self, dice: random.Random) -> list[object]:
        """The command for a random customer. It must be run."""
        key = dice.randint(1, CUSTOMERS)
        self.erased.add(key)
        return ["erase", self.name, "--key", key, "--block", "--cascade"]

    def problems(self, store: SeaweedStore, bucket: str) -> list[str]:
        """Searches every object of the lake for hidden and erased values, and checks that the others remain."""
        markers = [HIDDEN, *(f"zq{key}name" for key in self.erased)]
        holders = import_module("privacy.erasure_rig").holders(markers, store.read_objects(bucket))
        problems = [f"object {key} has a hidden or erased value" for key in holders]
        expected = {f"zq{key}name" for key in range(1, CUSTOMERS + 1) if key not in self.erased}
        for table in (self.name, HISTORY, SILVER, GOLD):
            if wrong := expected ^ {row["name"] for row in self.call("read", table)}:
                problems.append(f"table {table}: these customers are missing or extra: {sorted(wrong)}")
        return problems
