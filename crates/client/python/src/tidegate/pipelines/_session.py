"""The `spark` object."""

import re
import sys
from collections.abc import Mapping
from typing import Any

import sqlglot
from sqlframe.base import functions
from sqlframe.base.operations import Operation
from sqlframe.base.types import Row
from sqlframe.standalone import StandaloneSession
from sqlglot import exp

from .._statements import qualified
from . import _functions
from ._datasets import Datasets
from ._dbutils import Conf
from ._expressions import Verbatim
from ._failure import unsupported
from ._frame import DataFrame, Source
from ._reader import Reader

_COMMENTS = r"(?:\s|--[^\n]*|/\*.*?\*/)*"
_QUERY = re.compile(rf"{_COMMENTS}(\(|(SELECT|WITH|FROM|VALUES|TABLE)\b)", re.IGNORECASE | re.DOTALL)
_NAME = r"((?:\w+|`[^`]+`)(?:\.(?:\w+|`[^`]+`))*)"
_STREAM = re.compile(rf"\b(FROM|JOIN)\s+STREAM\b\s*(?:\(\s*{_NAME}\s*\))?", re.IGNORECASE)
_READ = re.compile(rf"\b(?:(?:FROM|JOIN)\s+|table_changes\s*\(\s*['\"]){_NAME}", re.IGNORECASE)


class Session(StandaloneSession):
    """Builds DataFrames over the server's tables. sqlframe keeps one session for the process."""

    _df = DataFrame
    datasets: Datasets
    conf: Conf
    rescues: bool
    # Relations that sqlglot need not parse, by the table name that stands for them.
    sources: dict[str, Source]

    @classmethod
    def open(cls, datasets: Datasets, conf: Mapping[str, str], rescues: bool) -> "Session":
        spark = cls()
        spark.input_dialect = spark.output_dialect = spark.execution_dialect = Verbatim()
        # sqlframe imports functions by the name of the dialect.
        sys.modules["sqlframe.verbatim.functions"] = functions
        spark.datasets, spark.conf, spark.rescues, spark.sources = datasets, Conf(conf), rescues, {}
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
        return catalog

    def sql(self, sqlQuery: str, args: Any = None, **named: Any) -> DataFrame | None:
        """A query becomes a DataFrame with its text unchanged. Other statements run at once."""
        if args or named:
            raise unsupported("spark.sql with parameters", "format the values into the statement")
        text = re.sub(r"\$\{([\w.]+)\}", lambda key: str(self.conf.get(key[1])), sqlQuery).strip().rstrip(";")
        names = _tables(_STREAM.sub(lambda stream: f"{stream[1]} {stream[2] or ''} ", text))
        for name in names:
            self.datasets.relation(name)
        if not _QUERY.match(text):
            self.datasets.connection.sql(text)
            return None
        is_stream = bool(_STREAM.search(text)) or any(map(self.datasets.is_streaming_view, names))
        return self.frame(Source(f"({text}\n)", is_stream))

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
        return frame

    def frame(self, source: Source) -> DataFrame:
        """All columns of a relation."""
        names = [name for name, _ in self.describe(f"SELECT * FROM {source.relation}")]
        query = exp.select(*(exp.column(name) for name in names)).from_(self.register(source))
        return DataFrame(self, query, last_op=Operation.INIT)

    def register(self, source: Source) -> str:
        name = f"__source_{len(self.sources)}"
        self.sources[name] = source
        return name

    def describe(self, query: str) -> list[tuple[str, str]]:
        """The names and types of a query's columns."""
        columns = self.datasets.connection.sql(f"DESCRIBE QUERY {query}").to_pylist()
        return [(column["col_name"], column["data_type"]) for column in columns]

    def rows(self, query: str) -> list[Any]:
        table = self.datasets.connection.sql(query)
        # The constructor of Row would turn decimals into floats.
        rows = [tuple.__new__(Row, values) for values in zip(*(own.to_pylist() for own in table.columns), strict=True)]
        for row in rows:
            row.__fields__ = table.column_names
        return rows

    def _table_exists(self, tableName: str) -> bool:
        name = self.datasets.table_name(tableName).lower()
        return name in map(str.lower, self.datasets.connection.tables())

    def create_view(self, name: str, query: str) -> None:
        self.datasets.connection.sql(f"CREATE OR REPLACE TEMPORARY VIEW {qualified(name)} AS {query}")


def _tables(statement: str) -> list[str]:
    """The names that a statement may read. The pattern serves statements that only the server can parse."""
    names = _READ.findall(statement)
    try:
        tables = sqlglot.parse_one(statement, dialect=Verbatim).find_all(exp.Table)
        names += [exp.table_name(table, dialect=Verbatim) for table in tables if table.name]
    except sqlglot.errors.SqlglotError:
        pass
    return [name for name in dict.fromkeys(names) if name.count(".") < 3]
