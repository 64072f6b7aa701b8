"""The parts of `dbutils` that pipelines use to find their input."""

from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

from .. import TidegateError
from ._failure import unsupported
from ._settings import Settings, setting_text


class Conf:
    """`spark.conf`: the values of `--conf`, and those that the pipeline sets."""

    def __init__(self, values: Mapping[str, str], settings: Settings) -> None:
        self._values = dict(values)
        self._settings = settings
        for key, value in values.items():
            settings.set(key, value)

    def get(self, key: str, *default: str | None, **named: str | None) -> str | None:
        for value in (*([self._values[key]] if key in self._values else []), *default, *named.values()):
            return value
        raise TidegateError("INVALID_ARGUMENT", f"setting {key} is not defined", f"pass --conf {key}=VALUE")

    def set(self, key: str, value: object) -> None:
        self._settings.set(key, value)
        self.store(key, setting_text(value))

    def store(self, key: str, value: str) -> None:
        self._values[key] = value

    def forget(self, key: str) -> None:
        self._values.pop(key, None)
        self._settings.forget(key)

    def set_default(self, name: str, defaultValue: str, *presentation: object, **named: object) -> None:
        self._values.setdefault(name, defaultValue)


class FileInfo(NamedTuple):
    path: str
    name: str
    size: int
    modificationTime: int

    def isDir(self) -> bool:
        return self.name.endswith("/")

    def isFile(self) -> bool:
        return not self.isDir()


def _list(directory: str) -> list[FileInfo]:
    if "://" in directory:
        raise unsupported("dbutils.fs.ls of a URL", "list the objects with the store's own Python client")
    root = Path(directory).absolute()
    files = []
    for path in sorted(root.iterdir()) if root.is_dir() else [root]:
        status, slash = path.stat(), "/" if path.is_dir() else ""
        size = 0 if slash else status.st_size
        files.append(FileInfo(f"{path}{slash}", path.name + slash, size, status.st_mtime_ns // 1_000_000))
    return files


class DbUtils:
    """`fs.ls` of local paths, and widgets, whose values come from `--conf`."""

    def __init__(self, conf: Conf) -> None:
        self.fs = SimpleNamespace(ls=_list)
        self.widgets = SimpleNamespace(get=conf.get, text=conf.set_default, dropdown=conf.set_default)

    def __getattr__(self, name: str) -> Any:
        raise unsupported(f"dbutils.{name}")
