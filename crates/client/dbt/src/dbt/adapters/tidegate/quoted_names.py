"""Finds the double-quoted strings that a model's author probably meant as names. Spark SQL reads them as text."""

import re
from collections.abc import Iterator

from .relation import quote

_TOKEN = re.compile(
    r"""
    --[^\n]* | /\*.*?\*/                            # comments
    | `[^`]*` | \bas\s+"[^"]*"                      # names
    | \br'[^']*' | '(?:\\.|[^'\\])*'                # other strings
    | "(?P<text>(?:\\.|[^"\\])*)"
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)


def as_names(query: str) -> Iterator[tuple[str, str]]:
    """Yields the text of each double-quoted string, and the query with a name in its place."""
    for token in _TOKEN.finditer(query):
        if text := token["text"]:
            yield text, query[: token.start()] + quote(text) + query[token.end() :]
