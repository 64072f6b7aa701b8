"""Written for release 0.2.0, whose flows on Python data had conditions in the legacy dialect."""

import sys

import tidegate
from tidegate import col, expr

CHANGES = [
    {"id": 1, "Op": "I", "seq": 1},
    {"id": 2, "Op": "I", "seq": 1},
    {"id": 2, "Op": "D", "seq": 2},
]
EXPORTS = {1: [{"sku": "a", "price": 5}, {"sku": "b", "price": 7}], 2: [{"sku": "a", "price": 6}]}


def next_snapshot(latest):
    version = (latest or 0) + 1
    return (EXPORTS[version], version) if version in EXPORTS else None


with tidegate.connect(sys.argv[1]) as dp:
    dp.create_table({"name": "clients", "keys": ["id"], "sequence_by": "seq"}, exist_ok=True)
    events = [{"id": 1, "city": "Goa", "seq": 2}, {"id": 2, "city": "Agra", "seq": 1}]
    result = dp.apply("clients", events, batch_id="day-1")
    print(result.version, result.inserted, result.watermark)
    print(dp.read("clients", where='"id" = 1')["city"].to_pylist())
    try:
        dp.describe("missing")
    except tidegate.TidegateError as error:
        print(error.code)

    dp.create_table({"name": "users_cdc", "mode": "append"}, exist_ok=True)
    dp.apply("users_cdc", CHANGES)
    for target, source, deletes in [
        ("quoted", CHANGES, "\"Op\" = 'D'"),
        ("prefixed", CHANGES, "starts_with(Op, 'D')"),
        ("users", "users_cdc", "Op = 'D'"),
    ]:
        dp.create_streaming_table(target)
        dp.create_auto_cdc_flow(target, source, ["id"], col("seq"), apply_as_deletes=expr(deletes))
        print(dp.sql(f"SELECT id FROM {target}")["id"].to_pylist())

    dp.create_auto_cdc_from_snapshot_flow("prices", next_snapshot, keys=["sku"])
    print([(row["sku"], row["price"]) for row in dp.read("prices").to_pylist()])
