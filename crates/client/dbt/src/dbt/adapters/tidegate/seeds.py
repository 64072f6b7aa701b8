"""Turns the rows of a seed into a relation of strings, with the columns `c0`, `c1` and so on."""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal

import agate
import pyarrow as pa

import tidegate

from .relation import TidegateRelation

# Planning a longer VALUES list takes more time than the three additional commits of a staging table.
_INLINE_CHARACTERS_MAX = 100_000


@contextmanager
def text_relation(session: tidegate.Connection, seed: agate.Table, staging: TidegateRelation) -> Iterator[str]:
    """Provides the SQL of the relation. A large seed is uploaded to `staging`, which is dropped afterwards."""
    columns = {f"c{index}": list(map(_text, column)) for index, column in enumerate(seed.columns)}
    if not seed.rows:
        yield f"(select {', '.join(f'null as {name}' for name in columns)} limit 0)"
    elif sum(len(text or "null") for column in columns.values() for text in column) <= _INLINE_CHARACTERS_MAX:
        rows = (f"({', '.join(map(tidegate.sql_literal, row))})" for row in zip(*columns.values(), strict=True))
        yield f"values {', '.join(rows)} as seed ({', '.join(columns)})"
    else:
        session.sql(f"create or replace table {staging} ({', '.join(f'{name} string' for name in columns)})")
        try:
            name = session.sql(f"describe detail {staging}")["name"][0].as_py()
            texts = pa.table(columns, pa.schema((column, pa.string()) for column in columns))
            session.apply(name, texts, batch_id=str(uuid.uuid4()))
            yield str(staging)
        finally:
            session.sql(f"drop table {staging}")


def _text(value: object) -> str | None:
    # dbt infers an integer type for 1.0 and 1e3, which cannot be cast to it as written.
    if isinstance(value, Decimal) and value.is_finite() and value == int(value):
        return str(int(value))
    return None if value is None else str(value)
