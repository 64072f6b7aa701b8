"""Random expressions over the supported functions and types.

Operands are columns, literals, and earlier expressions that succeeded in Spark. So an error belongs to the outermost
function, and does not depend on the order of evaluation.
"""

import random
import re
from pathlib import Path

# In a template, {s} is a string, {i} a small integer, {n} a number, {t} a date or timestamp, {b} a boolean, {x} any of
# these, {a} an array, {m} a map and {v} any value. The operands file lists the choices for each slot.
TEMPLATES = Path(__file__).with_name("templates.txt").read_text(encoding="utf-8").splitlines()
OPERANDS = Path(__file__).with_name("operands.txt").read_text(encoding="utf-8").splitlines()
UNIONS = {"x": "sinntb", "v": "sntbam"}
# The slot that takes a result, by the start of its type. Doubles are left out, since their last digits may differ.
SLOTS = {
    "string": "s",
    "int": "n",
    "bigint": "n",
    "decimal": "n",
    "date": "t",
    "timestamp": "t",
    "boolean": "b",
    "array<string>": "a",
    "array<int>": "a",
}
LENGTH_MAX = 70


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.leaves = {slot: texts.split(" ; ") for slot, texts in (line.split(": ", 1) for line in OPERANDS)}
        self.nested: dict[str, list[str]] = {}

    def operand(self, slot: str) -> str:
        slot = self.random.choice(UNIONS.get(slot, [slot]))
        return self.random.choice(
            self.nested[slot] if slot in self.nested and self.random.random() < 0.3 else self.leaves[slot]
        )

    def round(self) -> list[str]:
        """One expression for each template, in random order."""
        templates = self.random.sample(TEMPLATES, len(TEMPLATES))
        return [
            re.sub(r"\{(\w+)\}", lambda slot: self.operand(slot[1]), template).replace("--", "- -")
            for template in templates
        ]

    def learn(self, expression: str, kind: str) -> None:
        """Makes an expression that succeeded an operand of later ones."""
        for start, slot in SLOTS.items():
            if kind.startswith(start) and len(expression) <= LENGTH_MAX:
                self.nested.setdefault(slot, []).append(f"({expression})")
