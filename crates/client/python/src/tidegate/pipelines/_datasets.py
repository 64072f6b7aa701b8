"""The datasets of a pipeline, each updated once and after those that it reads."""

import sys
from collections.abc import Callable
from dataclasses import dataclass, field

from .. import Connection, TidegateError
from .._statements import identifier, name_parts, qualified
from ._failure import caller, defined_at

Key = tuple[str, ...]


@dataclass
class _Dataset:
    name: str
    # The definition first, then the flows into it, each with its file and line.
    steps: list[tuple[str, Callable[[], None]]] = field(default_factory=list)
    is_defined: bool = False
    is_view: bool = False
    is_stream: bool = False
    is_updated: bool = False


class Datasets:
    """Dependencies are found by running a definition: reading a dataset updates it first."""

    def __init__(self, connection: Connection, catalog: str, schema: str) -> None:
        self.connection = connection
        self._defaults = [catalog, schema]
        self._all: dict[Key, _Dataset] = {}
        self._running: list[Key] = []
        if self._defaults != ["tidegate", "default"]:
            connection.sql(f"USE CATALOG {identifier(catalog)}; USE SCHEMA {identifier(schema)}")

    def define(self, name: str, update: Callable[[], None], is_view: bool = False) -> None:
        dataset = self._entry(name)
        if dataset.is_defined:
            raise TidegateError("INVALID_ARGUMENT", f"{name} is already defined at {dataset.steps[0][0]}")
        dataset.is_defined, dataset.is_view = True, is_view
        dataset.steps.insert(0, (caller(), update))

    def add_flow(self, target: str, update: Callable[[], None]) -> None:
        self._entry(target).steps.append((caller(), update))

    def mark_stream(self, view: str) -> None:
        self._entry(view).is_stream = True

    def is_streaming_view(self, name: str) -> bool:
        dataset = self._all.get(self._key(name))
        return dataset is not None and dataset.is_stream

    def relation(self, name: str) -> str:
        """The SQL name of a table or view, which is up to date if the pipeline defines it."""
        dataset = self._all.get(self._key(name))
        if dataset is None:
            return qualified(".".join(self._parts(name)))
        self._update(self._key(name))
        return qualified(dataset.name)

    def table_name(self, name: str) -> str:
        """The name of a table outside SQL, which omits the default catalog and schema."""
        catalog, schema, table = self._complete(name)
        if catalog != "tidegate":
            return f"{catalog}.{schema}.{table}"
        return table if schema == "default" else f"{schema}.{table}"

    def update_all(self) -> int:
        """Returns the number of datasets."""
        for key in list(self._all):
            self._update(key)
        return len(self._all)

    def _update(self, key: Key) -> None:
        dataset = self._all[key]
        if dataset.is_updated:
            return
        if key in self._running:
            cycle = [self._all[own].name for own in [*self._running[self._running.index(key) :], key]]
            raise TidegateError("INVALID_ARGUMENT", f"datasets read each other in a cycle: {' -> '.join(cycle)}")
        self._running.append(key)
        try:
            for place, update in dataset.steps:
                with defined_at(place):
                    update()
        finally:
            self._running.pop()
        dataset.is_updated = True
        if not dataset.is_view:
            print(f"{dataset.name}: up to date", file=sys.stderr)

    def _entry(self, name: str) -> _Dataset:
        return self._all.setdefault(self._key(name), _Dataset(name))

    def _key(self, name: str) -> Key:
        return tuple(part.lower() for part in self._complete(name))

    def _complete(self, name: str) -> list[str]:
        parts = self._parts(name)
        if len(parts) > 3:
            raise TidegateError("INVALID_ARGUMENT", f"expected a name of at most three parts, found {name}")
        return self._defaults[: 3 - len(parts)] + parts

    @staticmethod
    def _parts(name: str) -> list[str]:
        parts = name_parts(name)
        return parts[1:] if len(parts) == 2 and parts[0].lower() == "live" else parts
