"""The steps of a DataFrame, and their SQL.

Each method adds one step, which reads only the results of its inputs. A column that a step passes on refers to the
input's column, so it has an identity apart from its name. A step also passes on hidden columns, which its SQL selects
only if a later step reads them.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from .._statements import identifier

# The aliases of a step's first and second input.
LEFT = "_left"
RIGHT = "_right"


class Visibility(Enum):
    VISIBLE = auto()
    # `_metadata`, and the keys that a join by name has merged. Any expression can read them.
    IMPLICIT = auto()
    # Only filters, sorts and expectations can read a column that a projection has removed.
    DROPPED = auto()


class Text(NamedTuple):
    """SQL, and the input columns that it reads."""

    sql: str
    reads: Collection["Output"] = ()

    @classmethod
    def of(cls, template: str, parts: Iterable["Text"], separator: str = ", ") -> "Text":
        """Puts the parts in place of `{}`."""
        listed = list(parts)
        sql = template.format(separator.join(part.sql for part in listed))
        return cls(sql, [column for part in listed for column in part.reads])

    def not_ordinal(self) -> "Text":
        """In GROUP BY and ORDER BY, an integer would be the position of a column."""
        return Text(f"CAST({self.sql} AS BIGINT)") if self.sql.lstrip("-").isdigit() else self


@dataclass(eq=False, repr=False)
class Output:
    """A column of a step."""

    name: str
    # The columns of one generator share this object.
    value: Text
    # The input column that it passes on.
    source: "Output | None" = None
    # The lowercase name of its table, or the alias of its DataFrame.
    qualifier: str = ""
    visibility: Visibility = Visibility.VISIBLE
    # The input that it comes from, if its step is a join.
    side: str | None = None
    is_generated: bool = False
    # Its name in SQL, which is unique in its step.
    key: str = ""

    def __deepcopy__(self, memo: object) -> "Output":
        """sqlglot copies the expressions that refer to it."""
        return self

    @property
    def is_visible(self) -> bool:
        return self.visibility is Visibility.VISIBLE

    def lineage(self) -> Iterator["Output"]:
        """Itself, and the same column in each earlier step."""
        column: Output | None = self
        while column:
            yield column
            column = column.source

    def identity(self) -> tuple["Output", tuple[str, ...]]:
        """Returns the column that computed its values, and the sides of the joins that they have passed."""
        lineage = list(self.lineage())
        return lineage[-1], tuple(column.side for column in lineage if column.side)

    def hidden_steps(self) -> int | None:
        """Returns the number of steps since the column was last visible, or None if it never was."""
        return next((steps for steps, column in enumerate(self.lineage()) if column.is_visible), None)

    def passed(self, side: str | None = None) -> "Output":
        """The same column in the next step."""
        sql = f"{side}.{identifier(self.key)}" if side else identifier(self.key)
        return Output(self.name, Text(sql, (self,)), self, self.qualifier, self.visibility, side)


class SortKey(NamedTuple):
    column: Output
    direction: str


@dataclass(eq=False, repr=False)
class Step:
    """One SELECT, or a set operation."""

    outputs: list[Output]
    inputs: Sequence["Step"] = ()
    # The name of its source, if it has no inputs.
    source: str = ""
    # What combines two inputs, such as `LEFT JOIN` or `UNION ALL`.
    operator: str = ""
    distinct: Text = Text("")
    # What follows the relations.
    clauses: Text = Text("")
    # SQL does not keep the order of a subquery, so the steps that depend on it sort again.
    order: list[SortKey] = field(default_factory=list)
    is_aggregate: bool = False
    is_stream: bool = False

    def __post_init__(self) -> None:
        self.is_stream |= any(step.is_stream for step in self.inputs)
        names = {column.name.lower() for column in self.visible}
        taken: set[str] = set()
        for position, column in enumerate(self.outputs):
            column.key = column.name if column.is_visible else f"__hidden_{position}"
            number = 1
            while column.key.lower() in taken or (number > 1 and column.key.lower() in names):
                number += 1
                column.key = f"{column.name}_{number}"
            taken.add(column.key.lower())

    @property
    def visible(self) -> list[Output]:
        return [column for column in self.outputs if column.is_visible]

    def passed(self, side: str | None = None) -> list[Output]:
        return [column.passed(side) for column in self.outputs]

    def add_hidden(self, value: Text) -> Output:
        """Adds a column without a name. The SQL of the DataFrames that do not read it stays the same."""
        self.outputs.append(Output("", value, visibility=Visibility.DROPPED, key=f"__hidden_{len(self.outputs)}"))
        return self.outputs[-1]

    def then(self, outputs: list[Output], clauses: Text | None = None) -> "Step":
        """A step that keeps the order of the rows, and hides the columns that `outputs` lack."""
        passed = {column.source: column for column in outputs}
        hidden = [column.passed() for column in self.outputs if column not in passed]
        for column in hidden:
            passed[column.source] = column
            if column.is_visible:
                column.visibility = Visibility.DROPPED
        order = [SortKey(passed[key.column], key.direction) for key in self.order]
        return Step([*outputs, *hidden], [self], clauses=clauses or Text(""), order=order)

    def order_by(self, first: Sequence[Text] = ()) -> Text:
        """The clause by which the next step restores the order of the rows, if they have one."""
        keys = [Text(f"{identifier(key.column.key)} {key.direction}", (key.column,)) for key in self.order]
        return Text.of("ORDER BY {}", [*first, *keys]) if keys else Text("")


def to_sql(last: Step, relation_of: Callable[[str], str]) -> str:
    """The query of a step. `relation_of` returns the SQL of a source."""
    if last.order and not last.clauses.sql.startswith("ORDER BY"):
        last = last.then(last.passed(), last.order_by())
    steps = _in_order(last)
    needed: set[Output] = set()
    readers = Counter({last: 1})
    for step in reversed(steps):
        needed.update(step.visible, step.distinct.reads, step.clauses.reads)
        needed.update([read for column in step.outputs if column in needed for read in column.value.reads])
        for earlier in step.inputs:
            readers[earlier] += readers[step]
    relations: dict[Step, str] = {}
    definitions: list[str] = []

    def query(step: Step) -> str:
        inputs = [relations[earlier] for earlier in step.inputs] or [relation_of(step.source)]
        return _select(step, [column for column in step.outputs if column in needed], inputs)

    for step in steps[:-1]:
        if step.is_stream and readers[step] > 1:
            # A stream can be read only once, so each reader gets a copy.
            relations[step] = f"({query(step)})"
        else:
            relations[step] = f"__step_{len(definitions)}"
            definitions.append(f"{relations[step]} AS ({query(step)})")
    return f"WITH {', '.join(definitions)} {query(last)}" if definitions else query(last)


def _in_order(last: Step) -> list[Step]:
    """Each step after its inputs. Left inputs come first, since a flow names its positions by the order of streams."""
    ordered: dict[Step, None] = {}
    pending = [last]
    while pending:
        missing = [step for step in pending[-1].inputs if step not in ordered]
        if missing:
            pending.append(missing[0])
        else:
            ordered[pending.pop()] = None
    return list(ordered)


def _select(step: Step, columns: list[Output], relations: list[str]) -> str:
    if step.inputs:
        relations = [f"{relation} AS {side}" for relation, side in zip(relations, (LEFT, RIGHT), strict=False)]
    if step.operator and not step.operator.endswith("JOIN"):
        lists = (", ".join(identifier(column.key) for column in side.visible) for side in step.inputs)
        sides = (f"SELECT {names} FROM {relation}" for names, relation in zip(lists, relations, strict=True))
        return f" {step.operator} ".join(sides)
    source = f" {step.operator} ".join(relations)
    return " ".join(filter(None, ["SELECT", step.distinct.sql, _items(columns), "FROM", source, step.clauses.sql]))


def _items(columns: list[Output]) -> str:
    items = []
    for column in columns:
        if column.is_generated:
            group = [other for other in columns if other.value is column.value]
            if column is group[0]:
                items.append(f"{column.value.sql} AS ({', '.join(identifier(other.key) for other in group)})")
        elif not column.key or column.value.sql == identifier(column.key):
            items.append(column.value.sql)
        else:
            items.append(f"{column.value.sql} AS {identifier(column.key)}")
    return ", ".join(items)
