"""The dialect of a flow's conditions. The node reads the two table properties below."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Literal, TypeAlias

from ._statements import identifier, literal

Dialect: TypeAlias = Literal["spark", "legacy"]

CONDITIONS = ("apply_as_deletes", "apply_as_truncates")
# No dialect was given: a double-quoted name of a column means that column, and other differences raise a warning.
ASSUMED = "dialect.assumed"
# A dialect was given, which ends those warnings. It does not change what the conditions of an existing table mean.
CONFIRMED = "dialect.confirmed"

# Comments, quoted names and strings.
_SPARK_TOKENS = re.compile(
    r"""--[^\n]*|/\*.*?\*/|`[^`]*`|\b[rR](?:'[^']*'|"[^"]*")|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.|"")*\"""", re.DOTALL
)
_LEGACY_TOKENS = re.compile(r"""--[^\n]*|/\*.*?\*/|`[^`]*`|'(?:[^']|'')*'|"(?:[^"]|"")*\"""", re.DOTALL)


def properties(spec: Mapping[str, Any], dialect: Dialect | None) -> dict[str, str]:
    """The properties of a new table."""
    if all(spec.get(field) is None for field in CONDITIONS):
        return {}
    return {CONFIRMED if dialect else ASSUMED: "true"}


def missing_properties(stored: Mapping[str, Any], dialect: Dialect | None, has_events: bool) -> dict[str, str]:
    """The properties that an existing table still needs."""
    present = stored.get("properties", {})
    if CONFIRMED in present:
        return {}
    missing = {name: value for name, value in properties(stored, dialect).items() if name not in present}
    return {ASSUMED: "late"} if ASSUMED in missing and has_events else missing


def quote_columns(condition: str, is_column: Callable[[str], bool]) -> str:
    """Writes the double-quoted columns and struct fields of a Spark condition in backticks."""

    def replace(token: re.Match[str]) -> str:
        if token[0].startswith('"'):
            name = token[0][1:-1].replace('""', '"')
            if condition.endswith(".", 0, token.start()) or is_column(name):
                return identifier(name)
        return token[0]

    return _SPARK_TOKENS.sub(replace, condition)


def from_legacy(condition: str) -> str:
    """Writes the names and strings of a legacy condition as a SQL statement needs them."""

    def replace(token: re.Match[str]) -> str:
        quote = token[0][0]
        content = token[0][1:-1].replace(quote * 2, quote)
        return identifier(content) if quote == '"' else literal(content) if quote == "'" else token[0]

    return _LEGACY_TOKENS.sub(replace, condition)


def rewritten(spec: Mapping[str, Any], rewrite: Callable[[str], str]) -> dict[str, Any]:
    """The spec with both conditions rewritten."""
    return {**spec, **{field: rewrite(spec[field]) for field in CONDITIONS if spec.get(field) is not None}}
