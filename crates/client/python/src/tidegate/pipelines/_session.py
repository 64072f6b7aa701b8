"""The `spark` object."""

import re
import sys
from collections.abc import Mapping
from typing import Any

from sqlframe.base import functions
from sqlframe.standalone import StandaloneSession
from sqlglot import exp

from .._statements import identifier, qualified
from . import _expressions, _functions, _rows, _script
from ._datasets import Datasets
from ._dbutils import Conf
from ._expressions import Verbatim
from ._failure import unsupported
from ._frame import DataFrame, Source
from ._reader import Reader
from ._scope import METADATA
from ._steps import Output, Step, Text, Visibility

_QUERY_STARTS = {"(", "SELECT", "WITH", "FROM", "VALUES", "TABLE"}


class Session(StandaloneSession):
    """Builds DataFrames over the server's tables. sqlframe keeps one session for the process."""

    datasets: Datasets
    conf: Conf
    rescues: bool
    # Each has a name, which a view of it can take.
    sources: dict[str, Source]

    @classmethod
    def open(cls, datasets: Datasets, conf: Mapping[str, str], rescues: bool) -> "Session":
        spark = cls()
        spark.input_dialect = spark.output_dialect = spark.execution_dialect = Verbatim()
        # sqlframe imports functions by the name of the dialect.
        sys.modules["sqlframe.verbatim.functions"] = functions
        spark.datasets, spark.conf, spark.rescues, spark.sources = datasets, Conf(conf, datasets.settings), rescues, {}
        _functions.correct_columns()
        return spark

    @property
    def _is_databricks(self) -> bool:
        return True

    @property
    def read(self) -> Reader:
        return Reader(self, is_stream=False)

    @property
    def readStream(self) -> Reader:
        return Reader(self, is_stream=True)

    @property
    def udf(self) -> Any:
        raise unsupported("spark.udf", "Python code cannot run on rows; use built-in functions")

    @property
    def catalog(self) -> Any:
        catalog = super().catalog
        catalog.tableExists = self._table_exists
        catalog.currentCatalog = lambda: self.datasets.namespace.catalog
        catalog.currentDatabase = lambda: self.datasets.namespace.schema
        catalog.setCurrentCatalog = lambda catalogName: self.datasets.use(f"USE CATALOG {qualified(catalogName)}")
        catalog.setCurrentDatabase = lambda dbName: self.datasets.use(f"USE {qualified(dbName)}")
        return catalog

    def sql(self, sqlQuery: str, args: Any = None, **named: Any) -> DataFrame | None:
        """A query becomes a DataFrame with its text unchanged. Other statements run at once."""
        if args or named:
            raise unsupported("spark.sql with parameters", "format the values into the statement")
        text = _script.substituted(sqlQuery, self.conf).strip().rstrip(";")
        if "".join(_script.tokens(text)[:1]).upper() not in _QUERY_STARTS:
            for statement in _script.statements(text):
                self.execute(statement.text)
            return None
        self._update_inputs(text)
        return self.frame(Source(f"({text}\n)", self.is_stream(text), self.datasets.namespace))

    def execute(self, statement: str) -> None:
        """Runs a statement without comments, after the datasets that it reads."""
        if re.match(r"\s*USE\b", statement, re.IGNORECASE):
            self.datasets.use(statement)
            return
        self._update_inputs(statement)
        self.datasets.connection.sql(statement)
        if setting := _script.setting(statement):
            self.conf.store(*setting)
            self.datasets.settings.note(*setting)
        elif reset := re.fullmatch(r"\s*RESET\s+`?([^\s`]+)`?", statement, re.IGNORECASE):
            self.conf.forget(reset[1])

    def is_stream(self, query: str) -> bool:
        return _script.reads_stream(query) or any(map(self.datasets.is_streaming_view, _script.tables(query)))

    def relation(self, name: str) -> str:
        """The SQL of a source. A view keeps the meaning of its names if the namespace has changed since."""
        source = self.sources[name]
        if source.namespace in (None, self.datasets.namespace):
            return source.relation
        with self.datasets.scope(source.namespace):
            self.create_view(name, f"SELECT * FROM {source.relation}")
        return qualified(name)

    def createDataFrame(self, data: Any, schema: Any = None) -> Any:
        if isinstance(schema, str):
            # sqlframe splits a column list at every comma, also inside a type.
            struct = schema if schema.lower().startswith("struct<") else f"struct<{schema}>"
            fields = exp.DataType.build(struct, dialect=Verbatim).expressions
            schema = {field.name: field.kind.sql(dialect=Verbatim) for field in fields}
        frame = super().createDataFrame(data, schema)
        if schema is None or isinstance(schema, list | tuple):
            # PySpark infers TIMESTAMP for a datetime without a zone.
            for kind in frame.expression.find_all(exp.DataType):
                if kind.is_type("timestamp_ntz"):
                    kind.set("this", exp.DataType.Type.TIMESTAMPTZ)
        return self._frame_of(Source(f"({_expressions.sql(frame.expression)})", False), frame.expression.named_selects)

    def frame(self, source: Source, hidden: str | None = None, renamed: Mapping[str, str] | None = None) -> DataFrame:
        """All columns of a relation, except `hidden`. `renamed` has the names that they take in the DataFrame."""
        names = [name for name, _ in self.describe(f"SELECT * FROM {source.relation}")]
        return self._frame_of(source, [name for name in names if name != hidden], renamed)

    def _frame_of(self, source: Source, names: list[str], renamed: Mapping[str, str] | None = None) -> DataFrame:
        renamed = renamed or {}
        qualifier = source.table.lower()
        columns = [Output(renamed.get(name, name), Text(identifier(name)), qualifier=qualifier) for name in names]
        if source.is_files:
            columns.append(Output(METADATA, Text(METADATA), visibility=Visibility.IMPLICIT))
        step = Step(columns, source=f"__source_{len(self.sources)}", is_stream=source.is_stream)
        self.sources[step.source] = source
        return DataFrame(self, step)

    def describe(self, query: str) -> list[tuple[str, str]]:
        """The names and types of a query's columns."""
        columns = self.datasets.connection.sql(f"DESCRIBE QUERY {query}").to_pylist()
        return [(column["col_name"], column["data_type"]) for column in columns]

    def rows(self, query: str) -> list[Any]:
        return _rows.collect(self.datasets.connection.sql(query))

    def _update_inputs(self, statement: str) -> None:
        for name in _script.tables(statement):
            self.datasets.sql_relation(name)

    def _table_exists(self, tableName: str) -> bool:
        name = self.datasets.table_name(tableName).lower()
        return name in map(str.lower, self.datasets.connection.tables())

    def create_view(self, name: str, query: str) -> None:
        self.datasets.connection.sql(f"CREATE OR REPLACE TEMPORARY VIEW {qualified(name)} AS {query}")
