"""The datasets of a pipeline, each updated once and after those that it reads."""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from .. import Connection, TidegateError
from .._statements import identifier, name_parts, qualified
from ._failure import caller, defined_at
from ._scope import require_unique
from ._settings import Settings
from ._steps import Output
from ._warnings import Warnings

Key = tuple[str, ...]
SparkConf = Mapping[str, object] | None


class Namespace(NamedTuple):
    catalog: str = "tidegate"
    schema: str = "default"


class _Step(NamedTuple):
    """A definition or a flow, with its file and line, and the namespace that was current there."""

    place: str
    namespace: Namespace
    run: Callable[[], object]
    conf: Mapping[str, object]


@dataclass
class _Dataset:
    name: str
    # None for a temporary view.
    table: str | None
    # The definition first, then the flows into it.
    steps: list[_Step] = field(default_factory=list)
    # The clauses in which its AUTO CDC flows can differ.
    clauses: set[str] = field(default_factory=set)
    is_defined: bool = False
    is_stream: bool = False
    is_updated: bool = False


class Datasets:
    """Dependencies are found by running a definition: reading a dataset updates it first."""

    def __init__(self, connection: Connection, catalog: str, schema: str) -> None:
        self.connection = connection
        self.warnings = Warnings(connection)
        self.settings = Settings(connection)
        self.namespace = Namespace()
        self._all: dict[Key, _Dataset] = {}
        self._running: list[Key] = []
        self._view_columns: dict[Key, dict[str, str]] = {}
        self._enter(Namespace(catalog, schema))

    def use(self, statement: str) -> None:
        """Runs a `USE` statement, which holds until the enclosing scope ends."""
        (current,) = self.connection.sql(f"{statement}\n; SELECT current_catalog() c, current_schema() s").to_pylist()
        self.namespace = Namespace(current["c"], current["s"])

    @contextmanager
    def scope(self, namespace: Namespace | None = None) -> Iterator[None]:
        """Enters a namespace, by default the current one, and returns to the current one afterwards."""
        outer = self.namespace
        self._enter(namespace or outer)
        try:
            yield
        finally:
            self._enter(outer)

    def define(
        self,
        name: str,
        update: Callable[[], object],
        is_view: bool = False,
        place: str | None = None,
        conf: SparkConf = None,
    ) -> None:
        dataset = self._entry(name, is_view)
        if dataset.is_defined:
            raise TidegateError("INVALID_ARGUMENT", f"{name} is already defined at {dataset.steps[0].place}")
        dataset.is_defined = True
        dataset.steps.insert(0, _Step(place or caller(), self.namespace, update, dict(conf or {})))

    def add_flow(
        self,
        target: str,
        update: Callable[[], object],
        clauses: str | None = None,
        place: str | None = None,
        conf: SparkConf = None,
    ) -> None:
        dataset = self._entry(target, is_view=False)
        dataset.steps.append(_Step(place or caller(), self.namespace, update, dict(conf or {})))
        if clauses is not None:
            dataset.clauses.add(clauses)

    def declare(self, target: str) -> None:
        """Declares the target of a flow, unless the pipeline defines it."""
        if not self._entry(target, is_view=False).is_defined:
            self.connection.sql(f"CREATE OR REFRESH STREAMING TABLE {qualified(target)}")

    def mark_stream(self, view: str) -> None:
        self._all[self._find(view)].is_stream = True

    def is_streaming_view(self, name: str) -> bool:
        dataset = self._all.get(self._find(name))
        return dataset is not None and dataset.is_stream

    def note_view_columns(self, view: str, columns: Sequence[Output]) -> None:
        """Records the names of a DataFrame's temporary view, which may repeat, unlike those on the server."""
        self._view_columns[self._view_key(view)] = {column.key: column.name for column in columns}

    def view_columns(self, name: str) -> Mapping[str, str]:
        """Returns the DataFrame's name for each column of a temporary view, or nothing for another relation."""
        return self._view_columns.get(self._view_key(name), {})

    def sql_relation(self, name: str) -> str:
        """Like `relation`, for a statement that would read only the first of two columns with one name."""
        relation = self.relation(name)
        require_unique(list(self.view_columns(name).values()), f"view {name}")
        return relation

    def relation(self, name: str) -> str:
        """The SQL name of a table or view, which is up to date if the pipeline defines it."""
        key = self._find(name)
        if dataset := self._all.get(key):
            self._update(key)
            if self._find(dataset.name) == key:
                return qualified(dataset.name)
        return qualified(".".join(self._parts(name)))

    def table_name(self, name: str) -> str:
        """The name of a table outside SQL, which omits the default catalog and schema."""
        catalog, schema, table = self._complete(name)
        if catalog.lower() != "tidegate":
            return f"{catalog}.{schema}.{table}"
        return table if schema.lower() == "default" else f"{schema}.{table}"

    def update_all(self) -> int:
        """Returns the number of datasets."""
        for key in list(self._all):
            self._update(key)
        return len(self._all)

    def pause_flows(self) -> None:
        """Keeps the next node from running flows before the datasets that they read. Their statements resume them."""
        cluster = self.connection._cluster
        prefixes = tuple(f"flow-{own.table.lower()}-" for own in self._all.values() if own.table)
        for pipeline in cluster.call("PipelineService", "ListPipelines").pipelines:
            if pipeline.name.lower().startswith(prefixes) and pipeline.state != "paused":
                cluster.call("PipelineService", "PausePipeline", name=pipeline.name)

    def _update(self, key: Key) -> None:
        dataset = self._all[key]
        if dataset.is_updated:
            return
        if key in self._running:
            cycle = [self._all[own].name for own in [*self._running[self._running.index(key) :], key]]
            raise TidegateError("INVALID_ARGUMENT", f"datasets read each other in a cycle: {' -> '.join(cycle)}")
        if dataset.table and len(dataset.clauses) > 1:
            self.connection.sql(f"SET tidegate.mixedFlows.{dataset.table.lower()} = true")
        self._running.append(key)
        try:
            with self.warnings.of(dataset.table or dataset.name) as printed:
                for step in dataset.steps:
                    # A flow also has the settings of its table.
                    conf = {**dataset.steps[0].conf, **step.conf} if dataset.is_defined else step.conf
                    with defined_at(step.place), self.scope(step.namespace), self.settings.of_dataset(conf):
                        step.run()
                if dataset.table:
                    self.warnings.print_lasting(dataset.table)
        finally:
            self._running.pop()
        dataset.is_updated = True
        if dataset.table:
            print(f"{dataset.table}: {'updated, with warnings' if printed else 'up to date'}", file=sys.stderr)

    def _enter(self, namespace: Namespace) -> None:
        if namespace != self.namespace:
            self.connection.sql(f"USE {identifier(namespace.catalog)}.{identifier(namespace.schema)}")
            self.namespace = namespace

    def _entry(self, name: str, is_view: bool) -> _Dataset:
        key = self._view_key(name) if is_view else self._table_key(name)
        return self._all.setdefault(key, _Dataset(name, None if is_view else self.table_name(name)))

    def _find(self, name: str) -> Key:
        """A temporary view belongs to no schema, and hides a table of its name."""
        return self._view_key(name) if self._view_key(name) in self._all else self._table_key(name)

    def _view_key(self, name: str) -> Key:
        return (".".join(self._parts(name)).lower(),)

    def _table_key(self, name: str) -> Key:
        return tuple(part.lower() for part in self._complete(name))

    def _complete(self, name: str) -> list[str]:
        parts = self._parts(name)
        if len(parts) > 3:
            raise TidegateError("INVALID_ARGUMENT", f"expected a name of at most three parts, found {name}")
        return [*self.namespace[: 3 - len(parts)], *parts]

    @staticmethod
    def _parts(name: str) -> list[str]:
        parts = name_parts(name)
        return parts[1:] if len(parts) == 2 and parts[0].lower() == "live" else parts
