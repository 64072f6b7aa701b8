"""The columns of a fact table with daily dates, and the ages of the rows that its changes reach."""

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

Integers = NDArray[np.int64]
DAYS = 365
FIRST_DAY = 20_454  # 2026-01-01
# An update reaches a day that is k days old with a probability in proportion to k ** -SKEW.
SKEW = 1.5
MONEY = "decimal(12,2)"
# The number of distinct values in each column that only depends on the key.
LONGS = {"invoice": 10**8, "product": 10**6, "campaign": 10**5, "store": 10**4}
INTEGERS = {"quantity": 50, "line": 25, "channel": 12, "priority": 6}
PRICES = ["price", "tax", "discount"]
WORDS = {"status": 4, "currency": 10, "country": 200, "city": 4000}
AGENT = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Safari/537.36 v"
# With the key, `seq`, `amount` and `customer`, a table has 30 columns.
COLUMNS = {
    "day": "date",
    "created": "timestamp",
    "updated": "timestamp",
    **dict.fromkeys(LONGS, "long"),
    **dict.fromkeys(INTEGERS, "integer"),
    **dict.fromkeys(PRICES, MONEY),
    "weight": "double",
    "is_gift": "boolean",
    **dict.fromkeys([*WORDS, "email", "session", "address", "url", "agent", "note"], "string"),
}
ROW_BYTES = 500
# `checked_values` in DuckDB's SQL.
CHECKED_VALUES = "(day - DATE '1970-01-01') + invoice + quantity + strlen(note)"


def scramble(numbers: Integers) -> NDArray[np.uint64]:
    """A bijection whose results look random."""
    bits = numbers.astype(np.uint64)
    for _ in range(3):
        bits *= np.uint64(0x9E3779B97F4A7C15)
        bits ^= bits >> np.uint64(32)
    return bits


def joined(*parts: str | Integers) -> pa.Array:
    texts = [part if isinstance(part, str) else pa.array(part).cast(pa.string()) for part in parts]
    return pc.binary_join_element_wise(*texts, "")


def money(cents: Integers) -> pa.Array:
    halves = np.column_stack([cents, np.zeros_like(cents)])
    return pa.Array.from_buffers(pa.decimal128(12, 2), len(cents), [None, pa.py_buffer(halves)])


def columns(numbers: Integers, sequence: int, loaded_rows: int) -> dict[str, pa.Array]:
    """The load fills the days evenly, and later keys belong to the last day."""
    salts = iter(range(32))

    def draw(count: int) -> Integers:
        return (scramble(numbers * 32 + next(salts)) % np.uint64(count)).astype(np.int64)

    def words(prefix: str, count: int) -> pa.Array:
        return joined(prefix, np.arange(count)).take(draw(count))

    days = FIRST_DAY + np.minimum(numbers * DAYS // loaded_rows, DAYS - 1)
    time = pa.timestamp("us", "UTC")
    return {
        "day": pa.array(days.astype(np.int32), pa.date32()),
        "created": pa.array((days * 86_400 + draw(86_400)) * 10**6, time),
        "updated": pa.array(np.full(len(numbers), (1_800_000_000 + sequence) * 10**6), time),
        **{name: pa.array(draw(count)) for name, count in LONGS.items()},
        **{name: pa.array(draw(count).astype(np.int32)) for name, count in INTEGERS.items()},
        **{name: money(draw(100_000)) for name in PRICES},
        "weight": pa.array(draw(80_000) / 8),
        "is_gift": pa.array(draw(9) == 0),
        **{name: words(name[:2], count) for name, count in WORDS.items()},
        "email": joined("user", draw(10**8), "@example.com"),
        "session": joined(draw(2**62), "-", draw(2**62)),
        "address": joined(draw(999), " Long Meadow Street, unit ", draw(99_999)),
        "url": joined("https://shop.example.com/products/view?item=", draw(2**62)),
        "agent": words(AGENT, 200),
        "note": joined("call ", draw(2**62), " before delivery, gate ", draw(2**62), "-", draw(2**62)),
    }


def checked_values(values: dict[str, pa.Array]) -> Integers:
    """The part of each row's digest that these columns give."""
    parts = [values["day"].cast(pa.int32()), values["invoice"], values["quantity"], pc.binary_length(values["note"])]
    total: Integers = np.sum([part.to_numpy() for part in parts], axis=0, dtype=np.int64)
    return total


def updated_keys(random: np.random.Generator, count: int, loaded_rows: int, keys: int) -> Integers:
    """Distinct key numbers, mostly of recent days."""
    weights = np.arange(DAYS, 0, -1.0) ** -SKEW
    starts = -(-np.arange(DAYS) * loaded_rows // DAYS)
    ends = np.maximum(np.append(starts[1:], keys), starts + 1)
    chosen = np.empty(0, np.int64)
    while len(chosen) < count:
        days = random.choice(DAYS, 2 * count, p=weights / weights.sum())
        drawn = np.concatenate([chosen, np.minimum(random.integers(starts[days], ends[days]), keys - 1)])
        chosen = drawn[np.sort(np.unique(drawn, return_index=True)[1])]
    return chosen[:count]
