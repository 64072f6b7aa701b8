"""Written for release 0.3.0, whose flows had conditions in Spark's dialect, and expectations."""

import sys

import tidegate
from tidegate import col, expr

CHANGES = [
    {"id": 1, "op": "I", "seq": 1},
    {"id": 2, "op": "I", "seq": 1},
    {"id": 2, "op": "D", "seq": 2},
    {"id": -3, "op": "I", "seq": 1},
]

with tidegate.connect(sys.argv[1]) as dp:
    dp.create_table({"name": "users_cdc", "mode": "append"}, exist_ok=True)
    dp.apply("users_cdc", CHANGES)
    for target, source in [("framed", CHANGES), ("users", "users_cdc")]:
        dp.create_streaming_table(target, expect_all_or_drop={"positive": "id > 0"})
        dp.create_auto_cdc_flow(target, source, ["id"], col("seq"), apply_as_deletes=expr('`OP` = "D"'))
        print(dp.read(target)["id"].to_pylist())

    rules = [{"name": "positive", "expect": "id > 0", "on_violation": "drop"}]
    dp.create_table({"name": "checked", "keys": ["id"], "sequence_by": "seq", "expectations": rules}, exist_ok=True)
    counts = dp.apply("checked", CHANGES[3:], batch_id="day-1").expectations["positive"]
    print(counts.passed, counts.failed)

    dp.create_table({"name": "stock", "mode": "snapshot", "keys": ["sku"]}, exist_ok=True)
    dp.apply("stock", [{"sku": "a", "region": "eu"}, {"sku": "b", "region": "us"}], snapshot_version=1)
    dp.apply("stock", [{"sku": "c", "region": "eu"}], snapshot_version=2, snapshot_scope="region = 'eu'")
    print(dp.read("stock", order=True)["sku"].to_pylist())
