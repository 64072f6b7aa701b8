"""Finds and reads pipeline files."""

import json
import re
from dataclasses import dataclass
from pathlib import Path

from ._failure import unsupported

_SUFFIXES = (".py", ".ipynb")
# Cells in these languages would define datasets. Others, such as %md and %pip, define none.
_CODE_MAGIC = re.compile(r"^(?:# MAGIC )?%(sql|run|scala)\b", re.MULTILINE)


@dataclass(frozen=True)
class PipelineFile:
    """Python source. The lines of a notebook are those of its code cells, in order."""

    name: str
    text: str

    @classmethod
    def find(cls, path: Path) -> list["PipelineFile"]:
        """Reads a file, or every pipeline file below a directory."""
        if not path.is_dir():
            return [cls._read(path)]
        files = [cls._read(file) for file in sorted(path.rglob("*")) if file.suffix in _SUFFIXES]
        if not files:
            raise ValueError(f"{path} contains no .py or .ipynb file")
        return files

    @classmethod
    def _read(cls, path: Path) -> "PipelineFile":
        text = path.read_text(encoding="utf-8-sig")
        if path.suffix == ".ipynb":
            cells = ("".join(cell["source"]) for cell in json.loads(text)["cells"] if cell["cell_type"] == "code")
            text = "\n".join(re.sub("(?m)^", "# MAGIC ", cell) if cell.startswith("%") else cell for cell in cells)
        return cls(str(path), text)

    def run(self, names: dict[str, object]) -> None:
        """Executes the file with these global names."""
        if magic := _CODE_MAGIC.search(self.text):
            line = self.text.count("\n", 0, magic.start()) + 1
            hint = "remove the cell, and pass its code as another file or to `tidegate sql`"
            raise unsupported(f"{self.name} line {line}: %{magic[1]}", hint)
        exec(compile(self.text, self.name, "exec"), {"__name__": "__main__", "__file__": self.name, **names})
