"""Sends `spark.conf` and each dataset's `spark_conf` to the server, which applies, accepts or rejects each setting."""

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from .. import Connection
from .._statements import identifier, literal


class Settings:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        # What the pipeline has set for all datasets.
        self.shared: dict[str, str] = {}
        self._of_dataset: Mapping[str, object] = {}
        # The session's entries before the current dataset replaced them. None stands for one that it added.
        self._replaced: dict[str, str | None] = {}

    def set(self, key: str, value: object) -> None:
        with self.of_dataset({}):
            self._send(key, setting_text(value))
            self.shared[key] = setting_text(value)

    def note(self, key: str, value: str) -> None:
        """Records a SET statement that the server has run."""
        self.shared[key] = value.strip("'\"")

    def forget(self, key: str) -> None:
        """Records a RESET statement that the server has run."""
        self.shared.pop(key, None)

    def file_rules(self) -> str:
        return self._in_session().get("tidegate.fileRules", "warn").strip("'\"").lower()

    @contextmanager
    def of_dataset(self, values: Mapping[str, object]) -> Iterator[None]:
        """Replaces those of the dataset that is being updated, which do not hold for the datasets that it reads."""
        outer = self._of_dataset
        try:
            self._switch_to(values)
            yield
        finally:
            self._switch_to(outer)

    def _switch_to(self, values: Mapping[str, object]) -> None:
        # Only the server knows the defaults and the spellings of its settings, so the session's entries are restored.
        if self._replaced:
            restored = {**self._in_session(), **self._replaced}
            session = json.loads(self._connection._sql_session or "{}")
            session["settings"] = {key: value for key, value in restored.items() if value is not None}
            self._connection._sql_session = json.dumps(session)

        before = self._in_session()
        self._of_dataset = values
        try:
            for key, value in values.items():
                self._send(key, setting_text(value))
        finally:
            after = self._in_session()
            self._replaced = {key: before.get(key) for key in before | after if before.get(key) != after.get(key)}

    def _send(self, key: str, value: str) -> None:
        # SET cannot express a name with these characters, so it is a parameter that only Python reads.
        if not re.fullmatch(r"[^\s=`$]+", key):
            return
        # The server keeps a value as it is written, and would substitute `${name}` even inside quotes.
        is_word = re.fullmatch(r"\w+(?:[./-]\w+)*", value)
        written = value if is_word else literal(value).replace("${", r"$\{")
        if self._in_session().get(key) != written:
            self._connection.sql(f"SET {identifier(key)} = {written}")

    def _in_session(self) -> dict[str, str]:
        return dict(json.loads(self._connection._sql_session or "{}").get("settings", {}))


def setting_text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
