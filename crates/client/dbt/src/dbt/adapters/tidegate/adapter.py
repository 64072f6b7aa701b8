"""What the macros need from Python, and where Tidegate's catalog and constraints differ from Spark's."""

import hashlib
import json
from collections.abc import Callable
from typing import Any

import agate
from dbt.adapters.base import available
from dbt.adapters.base.impl import ConstraintSupport
from dbt.adapters.capability import Capability, CapabilityDict, CapabilitySupport, Support
from dbt.adapters.spark import SparkAdapter
from dbt.adapters.sql import SQLAdapter
from dbt_common.contracts.constraints import ConstraintType, ModelLevelConstraint
from dbt_common.exceptions import DbtDatabaseError

import tidegate

from . import conversions, core_extensions, seeds
from .connections import TidegateConnectionManager, note_warning
from .relation import TidegateColumn, TidegateRelation, quote


def _code(error: DbtDatabaseError) -> str | None:
    return error.__cause__.code if isinstance(error.__cause__, tidegate.TidegateError) else None


def _check_rule(name: str | None, expression: str) -> tuple[str, str]:
    """Returns the name and the condition of the expectation that enforces a check constraint."""
    name = name or f"check_{hashlib.sha256(expression.encode()).hexdigest()[:8]}"
    # NULL passes a check, but would fail an expectation.
    return name, f"coalesce({expression}, true)"


class TidegateAdapter(SparkAdapter):
    ConnectionManager = TidegateConnectionManager
    Relation = TidegateRelation
    Column = TidegateColumn

    CONSTRAINT_SUPPORT = {
        ConstraintType.check: ConstraintSupport.ENFORCED,
        ConstraintType.not_null: ConstraintSupport.ENFORCED,
        ConstraintType.primary_key: ConstraintSupport.ENFORCED,
        ConstraintType.unique: ConstraintSupport.NOT_SUPPORTED,
        ConstraintType.foreign_key: ConstraintSupport.NOT_SUPPORTED,
    }
    _capabilities = CapabilityDict({Capability.SchemaMetadataByRelations: CapabilitySupport(support=Support.Full)})

    # These query information_schema through macros, where dbt-spark parses text that a comment can imitate.
    list_relations_without_caching = SQLAdapter.list_relations_without_caching
    get_catalog = SQLAdapter.get_catalog
    _get_one_catalog = SQLAdapter._get_one_catalog

    def __init__(self, config: Any, *arguments: Any) -> None:
        super().__init__(config, *arguments)
        core_extensions.summarize_warnings()

    @classmethod
    def is_cancelable(cls) -> bool:
        return False

    @classmethod
    def quote(cls, identifier: str) -> str:
        return quote(str(identifier))

    @available
    def literal(self, value: object) -> str:
        return tidegate.sql_literal(value)

    @available
    def note_warning(self, message: str) -> None:
        note_warning(message)

    @available
    def project_flag(self, name: str, default: bool) -> bool:
        """Returns a flag of dbt_project.yml."""
        return bool(self.config.flags.get(name, default))

    def valid_incremental_strategies(self) -> list[str]:
        return ["append", "merge", "delete+insert", "insert_overwrite", "replace_where", "microbatch"]

    def get_columns_in_relation(self, relation: TidegateRelation) -> list[TidegateColumn]:
        try:
            return self._describe(f"table {relation}")
        except DbtDatabaseError as error:
            # dbt expects no columns for a missing relation.
            if _code(error) == "TABLE_NOT_FOUND":
                return []
            raise

    def get_column_schema_from_query(self, sql: str) -> list[TidegateColumn]:
        return self._describe(f"query {sql}")

    def _describe(self, subject: str) -> list[TidegateColumn]:
        _, cursor = self.connections.add_select_query(f"describe {subject}")
        return [TidegateColumn(name, data_type) for name, data_type, *_ in cursor]

    def get_missing_columns(
        self, from_relation: TidegateRelation, to_relation: TidegateRelation
    ) -> list[TidegateColumn]:
        known = {column.name.lower() for column in self.get_columns_in_relation(to_relation)}
        return [column for column in self.get_columns_in_relation(from_relation) if column.name.lower() not in known]

    @available
    def widen_columns(self, table: TidegateRelation, new_rows: TidegateRelation) -> list[TidegateColumn]:
        """Widens each column whose type would change a new value. Returns the new columns that still do not fit."""
        stored_types = {column.name.lower(): column.dtype for column in self.get_columns_in_relation(table)}
        unfit = []
        for column in self.get_columns_in_relation(new_rows):
            if stored_types.get(column.name.lower(), column.dtype) == column.dtype:
                continue
            stored = f"select {column.quoted} from {table}"
            new = f"select {column.quoted} from {new_rows}"
            try:
                if not self._can_hold(stored, new):
                    both = f"{stored} union all {new}"
                    wider = str(self.get_column_schema_from_query(both)[0].dtype)
                    if not (self._can_hold(both, new) and self.try_alter_type(table, column.name, wider)):
                        unfit.append(column)
            except DbtDatabaseError as error:
                # The two types cannot be converted into each other.
                if _code(error) != "INVALID_EXPRESSION":
                    raise
                unfit.append(column)
        return unfit

    def _can_hold(self, stored: str, new: str) -> bool:
        """Whether the column types of the query `stored` keep all values of the query `new`, matched by name."""
        stored_types = {column.name.lower(): str(column.dtype) for column in self.get_column_schema_from_query(stored)}
        for column in self.get_column_schema_from_query(new):
            stored_type = stored_types.get(column.name.lower())
            if stored_type == column.dtype:
                continue
            if stored_type and (parts := conversions.parts_of(column, stored_type)):
                fits = self._can_hold(f"select {parts} from ({stored})", f"select {parts} from ({new})")
            else:
                query = f"select 1 from ({new}) where not ({conversions.keeps_value(column, stored_type)}) limit 1"
                fits = not self.connections.add_select_query(query)[1].rowcount
            if not fits:
                return False
        return True

    @available
    def try_alter_type(self, table: TidegateRelation, column_name: str, data_type: str) -> bool:
        """Returns False if the table does not support this conversion."""
        try:
            self.alter_column_type(table, column_name, data_type)
        except DbtDatabaseError as error:
            if _code(error) not in ("INVALID_ALTER", "UNSUPPORTED"):
                raise
            return False
        return True

    @available
    def in_place_of(self, relation: TidegateRelation, caller: Callable[[], str]) -> str:
        """Drops a relation and runs the body of a Jinja `call` block. If that fails, a view is created again."""
        definition = relation.is_view and self.execute(f"show create table {relation}", fetch=True)[1][0][0]
        self.execute_macro("drop_relation", kwargs={"relation": relation})
        try:
            return caller()
        except DbtDatabaseError:
            if definition:
                self.execute("set spark.sql.variable.substitute = false; set spark.sql.ansi.enabled = true")
                self.execute(definition)
            raise

    @classmethod
    def render_model_constraint(cls, constraint: ModelLevelConstraint) -> str | None:
        if constraint.type == ConstraintType.check and constraint.expression:
            name, condition = _check_rule(constraint.name, constraint.expression)
            return f"constraint {quote(name)} expect ({condition}) on violation fail update"
        rendered: str | None = super().render_model_constraint(constraint)
        return rendered

    @available
    def enforce_constraints(self, table: TidegateRelation, constraints: list[dict[str, Any]]) -> None:
        """Adds an expectation for each `check` or `not_null` constraint that a table was created without."""
        spec = self._spec(table)
        properties = spec.get("properties", {})
        not_null = {key.lower() for key, value in properties.items() if value == "true"}
        wanted = []
        for constraint in map(self._parse_model_constraint, constraints):
            if constraint.type == ConstraintType.check and constraint.expression:
                wanted.append(_check_rule(constraint.name, constraint.expression))
            elif constraint.type == ConstraintType.not_null:
                for name in (column.strip("`") for column in constraint.columns):
                    if f"column.{name}.notnull".lower() not in not_null:
                        wanted.append((f"{name}_not_null", f"{quote(name)} is not null"))

        stored = {rule["name"]: rule for rule in spec.get("expectations", [])}
        rules = stored | {name: {"name": name, "expect": expect, "on_violation": "fail"} for name, expect in wanted}
        if rules != stored:
            value = tidegate.sql_literal(json.dumps(list(rules.values())))
            self.execute(f"alter table {table} set tblproperties ('tidegate.expectations' = {value})")

    @available
    def has_query(self, view: TidegateRelation, definition: str) -> bool:
        """Whether a CREATE statement has the stored query of a materialized view, apart from its white space."""
        stored = self.execute(f"show create table {view}", fetch=True)[1][0][0]
        query = stored.partition("\nAS ")[2]
        return definition.split()[-len(query.split()) - 1 :] == ["as", *query.split()]

    @available
    def stored_properties(self, table: TidegateRelation) -> dict[str, str]:
        return dict(self._spec(table).get("properties", {}))

    def _spec(self, table: TidegateRelation) -> dict[str, Any]:
        session = self.connections.get_thread_connection().handle
        with self.connections.exception_handler("describe"):
            return dict(session.describe(session.sql(f"describe detail {table}")["name"][0].as_py()).spec)

    @available
    def with_seed_rows(self, seed: agate.Table, staging: TidegateRelation, caller: Callable[[str], str]) -> str:
        """Runs the body of a Jinja `call` block with a relation that holds the seed's values as strings."""
        session = self.connections.get_thread_connection().handle
        with self.connections.exception_handler("seed"), seeds.text_relation(session, seed, staging) as rows:
            return caller(rows)
