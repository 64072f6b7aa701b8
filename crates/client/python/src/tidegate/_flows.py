"""AUTO CDC flows, with the function names and arguments of Databricks."""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime
from typing import Any, Literal, TypeAlias

from . import _statements
from ._client import Client, SnapshotVersion
from ._cluster import Cluster
from ._errors import TidegateError
from ._results import TableInfo
from ._statements import Constraint, Sql
from ._upload import Data, Rows, StrPath

Dialect: TypeAlias = Literal["spark", "legacy"]
NextSnapshot: TypeAlias = Callable[[Any], tuple[Data, SnapshotVersion] | None]

# Options of `create_streaming_table` that a table spec can express.
_SPEC_FIELDS = {"partition_cols": "partition_by", "path": "location"}
_CONDITIONS = ("apply_as_deletes", "apply_as_truncates")
# The comments, quoted names and strings of the legacy dialect.
_LEGACY_TOKENS = re.compile(r"""--[^\n]*|/\*.*?\*/|`[^`]*`|'(?:[^']|'')*'|"(?:[^"]|"")*\"""", re.DOTALL)


class FlowClient(Client):
    """Flows from named sources run on the server as SQL. Those from Python data run in this process."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._streaming_tables: dict[str, dict[str, Any]] = {}

    def create_streaming_table(
        self,
        name: str,
        comment: str | None = None,
        *,
        table_properties: Mapping[str, str] | None = None,
        partition_cols: Sequence[str] | None = None,
        cluster_by: Sequence[str] | None = None,
        path: str | None = None,
        schema: str | None = None,
        private: bool = False,
        expect_all: Mapping[str, str] | None = None,
        expect_all_or_drop: Mapping[str, str] | None = None,
        expect_all_or_fail: Mapping[str, str] | None = None,
    ) -> None:
        """Declares the options of a flow's target. The first flow creates the table. `schema` is a SQL column list."""
        rules = {"": expect_all, "DROP ROW": expect_all_or_drop, "FAIL UPDATE": expect_all_or_fail}
        options = {
            "comment": comment,
            "table_properties": table_properties,
            "partition_cols": _names("partition_cols", partition_cols),
            "cluster_by": _names("cluster_by", cluster_by),
            "path": path,
            "schema": schema,
            "private": private,
            "constraints": [Constraint(*rule, action) for action, own in rules.items() for rule in (own or {}).items()],
        }
        self._streaming_tables[name] = {option: value for option, value in options.items() if value}

    def create_auto_cdc_flow(
        self,
        target: str,
        source: StrPath | Rows,
        keys: Sequence[str],
        sequence_by: str | Sequence[str],
        system_sequence_by: str | None = None,
        ignore_null_updates: bool = False,
        ignore_null_updates_column_list: Sequence[str] | None = None,
        ignore_null_updates_except_column_list: Sequence[str] | None = None,
        columns_to_update: str | None = None,
        apply_as_deletes: str | None = None,
        apply_as_truncates: str | None = None,
        column_list: Sequence[str] | None = None,
        except_column_list: Sequence[str] | None = None,
        stored_as_scd_type: int | str = "1",
        track_history_column_list: Sequence[str] | None = None,
        track_history_except_column_list: Sequence[str] | None = None,
        name: str | None = None,
        once: bool = False,
        depends_on: Sequence[str] | None = None,
        dialect: Dialect | None = None,
    ) -> None:
        """Applies the change events of `source` to `target`, creating it if necessary, and returns when caught up.

        `source` is a table, a temporary view, a directory or URL, or a data frame. Calling it again is safe.

        `dialect` is that of the two conditions. Without it, a new table gets Spark's, and an existing table keeps
        its dialect.
        """
        _reject(system_sequence_by=system_sequence_by, depends_on=depends_on)
        if dialect not in (None, "spark", "legacy"):
            raise TidegateError("INVALID_ARGUMENT", f"dialect: expected 'spark' or 'legacy', found {dialect!r}")
        sequence = _names("sequence_by", sequence_by)
        spec = {
            **_target(target, keys, stored_as_scd_type),
            **_selection("", column_list, except_column_list),
            **_selection("track_history_", track_history_column_list, track_history_except_column_list),
            "mode": "cdc",
            "sequence_by": sequence[0] if sequence and len(sequence) == 1 else sequence,
            "ignore_null_updates": ignore_null_updates,
            "columns_to_update": _text("columns_to_update", columns_to_update),
            "apply_as_deletes": _text("apply_as_deletes", apply_as_deletes),
            "apply_as_truncates": _text("apply_as_truncates", apply_as_truncates),
        }
        null_lists = ignore_null_updates_column_list, ignore_null_updates_except_column_list
        only, excluded = _selection("ignore_null_updates_", *null_lists).values()
        if only is not None:
            spec["ignore_null_updates"] = only
        elif ignore_null_updates_except_column_list is not None:
            spec["ignore_null_updates"] = {"except": excluded} if excluded else True
        if isinstance(source, str | os.PathLike):
            # The conditions of a pipeline file are written for Spark.
            if dialect is None and not isinstance(source, Sql):
                self._refuse_quoted_columns(source, spec, once)
            self._run_on_server(name or target, source, spec, once, dialect)
        else:
            self._ensure_table(spec, dialect)
            self.apply(target, source)

    def create_auto_cdc_from_snapshot_flow(
        self,
        target: str,
        source: StrPath | NextSnapshot,
        keys: Sequence[str],
        stored_as_scd_type: int | str = "1",
        track_history_column_list: Sequence[str] | None = None,
        track_history_except_column_list: Sequence[str] | None = None,
        once: bool = False,
        name: str | None = None,
        depends_on: Sequence[str] | None = None,
    ) -> None:
        """Derives inserts, updates and deletes by comparing snapshots with `target`.

        `source` is a table, a view, or a function. The function gets the last applied version (None at first), and
        returns the next `(data, version)`, or None if there is none.
        """
        _reject(depends_on=depends_on)
        spec = snapshot_spec(
            target, keys, stored_as_scd_type, track_history_column_list, track_history_except_column_list
        )
        if isinstance(source, str | os.PathLike):
            self._run_on_server(name or target, source, spec, once)
            return
        if not callable(source):
            raise TypeError(f"source: expected a name, a path or a function, found {type(source).__name__}")
        _reject(**{"once with a function as source": once})
        latest = self.latest_snapshot_version(target)
        while (snapshot := source(latest)) is not None:
            data, version = snapshot
            self._ensure_table(spec, None, snapshot_version_type=_version_type(version))
            before = self.describe(target).version
            # A repeated snapshot is a successful retry to the server, and would loop forever.
            if self.apply(target, data, snapshot_version=version).version <= before:
                message = f"table {target}: expected a snapshot version above {latest}, found {version}"
                raise TidegateError("OUT_OF_ORDER_SNAPSHOT_VERSION", message, "return None after the last snapshot")
            latest = version

    apply_changes = create_auto_cdc_flow
    apply_changes_from_snapshot = create_auto_cdc_from_snapshot_flow

    def streaming_table_statement(self, name: str, properties: Mapping[str, str] | None = None) -> str:
        """Returns the SQL that declares a table with the options of `create_streaming_table`, and more properties."""
        options = next((found for own, found in self._streaming_tables.items() if own.lower() == name.lower()), {})
        if properties:
            options = options | {"table_properties": {**options.get("table_properties", {}), **properties}}
        return _statements.create_dataset("STREAMING TABLE", name, options)

    def _run_on_server(
        self, name: str, source: StrPath, spec: dict[str, Any], once: bool, dialect: Dialect | None = None
    ) -> None:
        properties = {"tidegate.dialect": dialect} if dialect else None
        if dialect == "legacy":
            spec = spec | {field: _from_legacy(spec[field]) for field in _CONDITIONS if spec[field] is not None}
        flow = _statements.create_flow(name, _statements.relation(source), spec, once)
        # A pipeline has declared the target itself, perhaps in a SQL file or under another of its names.
        is_declared = isinstance(source, Sql)
        self.sql(flow if is_declared else f"{self.streaming_table_statement(spec['name'], properties)};\n{flow}")

    def _refuse_quoted_columns(self, source: StrPath, spec: dict[str, Any], once: bool) -> None:
        """A SQL statement reads a name in double quotes as a string, so the flow would silently lose its deletes."""
        tokens = [token for field in _CONDITIONS for token in _LEGACY_TOKENS.findall(spec[field] or "")]
        if not (strings := [token[1:-1].replace('""', '"') for token in tokens if token.startswith('"')]):
            return
        rows = _statements.relation(source)
        described = self.sql(f"DESCRIBE QUERY SELECT * FROM {rows if once else f'STREAM({rows})'}")
        columns = {column.lower() for column in described["col_name"].to_pylist()}
        if name := next((text for text in strings if text.lower() in columns), None):
            hint = f"quote a column with backticks, as in `{name}`, and a string with single quotes"
            raise TidegateError("INVALID_EXPRESSION", f'table {spec["name"]}: "{name}" is a string, not a column', hint)

    def _ensure_table(self, spec: dict[str, Any], dialect: Dialect | None, **on_create: str) -> None:
        name = spec["name"]
        options = dict(self._streaming_tables.get(name, {}))
        rules = [_expectation(rule) for rule in options.pop("constraints", ())]
        _reject(**{f"{option} with Python data as source": True for option in options if option not in _SPEC_FIELDS})
        declared = {_SPEC_FIELDS[option]: value for option, value in options.items()}
        declared |= {"expectations": rules} if rules else {}
        if dialect and any(spec[field] is not None for field in _CONDITIONS):
            declared["dialect"] = dialect
        if (table := self._find_table(name)) is None:
            ties = {"ties": "later_batch"} if spec["mode"] == "cdc" else {}
            self.create_table(spec | declared | ties | on_create, exist_ok=True)
            table = self.describe(name)
        declared.pop("location", None)
        if changed := [field for field, value in (spec | declared).items() if table.spec.get(field) != value]:
            message = f"table {name} already exists with different settings: {', '.join(changed)}"
            raise TidegateError("INVALID_ALTER", message, "use another target, or drop the table and reload it")

    def _find_table(self, name: str) -> TableInfo | None:
        try:
            return self.describe(name)
        except TidegateError as error:
            if error.code == "TABLE_NOT_FOUND":
                return None
            raise

    def latest_snapshot_version(self, target: str) -> Any:
        """Returns the version of the last snapshot that a table received, or None."""
        if (table := self._find_table(target)) is None:
            return None
        match table.spec.get("snapshot_version_type"), table.watermark:
            case "date", str(text):
                return date.fromisoformat(text)
            case "timestamp" | "timestamp_ntz", str(text):
                return datetime.fromisoformat(text.replace("Z", "+00:00"))
        return table.watermark


def snapshot_spec(
    target: str,
    keys: Sequence[str],
    stored_as_scd_type: int | str = "1",
    track_history_column_list: Sequence[str] | None = None,
    track_history_except_column_list: Sequence[str] | None = None,
) -> dict[str, Any]:
    return {
        **_target(target, keys, stored_as_scd_type),
        **_selection("track_history_", track_history_column_list, track_history_except_column_list),
        "mode": "snapshot",
    }


def _from_legacy(condition: str) -> str:
    """Writes the names and strings of a legacy condition as a SQL statement needs them."""

    def replace(token: re.Match[str]) -> str:
        quote = token[0][0]
        content = token[0][1:-1].replace(quote * 2, quote)
        if quote == '"':
            return _statements.identifier(content)
        return _statements.literal(content) if quote == "'" else token[0]

    return _LEGACY_TOKENS.sub(replace, condition)


def _expectation(rule: Constraint) -> dict[str, str]:
    action = {"": "warn", "DROP ROW": "drop", "FAIL UPDATE": "fail"}[rule.action]
    return {"name": rule.name, "expect": rule.condition, "on_violation": action}


def _reject(**arguments: object) -> None:
    for argument, value in arguments.items():
        if value:
            raise TidegateError("UNSUPPORTED", f"{argument} is not supported")


def _text(argument: str, value: str | None) -> str | None:
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{argument}: expected SQL text, such as \"op = 'D'\", found {type(value).__name__}")
    return value


def _names(argument: str, value: Sequence[str] | None) -> list[str] | None:
    if value is None:
        return None
    names = [value] if isinstance(value, str) else value
    if not isinstance(names, Sequence) or not all(isinstance(name, str) for name in names):
        raise TypeError(f"{argument}: expected column names; import col and struct from tidegate instead of pyspark")
    return list(names)


def _selection(prefix: str, only: Sequence[str] | None, excluded: Sequence[str] | None) -> dict[str, Any]:
    first, second = f"{prefix}column_list", f"{prefix}except_column_list"
    if only is not None and excluded is not None:
        raise TidegateError("COLUMNS_AND_EXCEPT", f"{first} and {second} cannot be used together")
    return {first: _names(first, only), second: _names(second, excluded) or None}


def _target(name: str, keys: Sequence[str], scd_type: int | str) -> dict[str, Any]:
    if str(scd_type) not in ("0", "1", "2"):
        raise TidegateError("UNSUPPORTED", f"stored_as_scd_type: expected 0, 1 or 2, found {scd_type!r}")
    return {"name": name, "keys": _names("keys", keys), "stored_as_scd_type": int(scd_type)}


def _version_type(version: SnapshotVersion) -> str:
    if isinstance(version, datetime):
        return "timestamp" if version.tzinfo else "timestamp_ntz"
    if isinstance(version, date):
        return "date"
    if isinstance(version, str):
        return "string"
    if hasattr(version, "__index__"):
        return "long"
    raise TypeError(f"snapshot version: expected an int, str, date or datetime, found {type(version).__name__}")
