"""The model of a lifecycle: a producer of files, and the rows that its records should leave in a table.

Every record has a secret identity, and every operation says what it means: a rename keeps the identities, a correction
replaces them, and a new day creates them. The model never compares names, sizes or digests.
"""

import gzip
import itertools
import os
import re
import time
from collections import Counter
from dataclasses import dataclass, field, replace

HEADER = "id,seq,op,v\n"
# Events of these keys meet in many files, and often tie. Every file also has a key of its own.
SHARED_KEYS = range(1, 4)


@dataclass(frozen=True)
class Record:
    identity: int
    key: int
    sequence: int
    # None for a delete.
    value: str | None

    def line(self):
        return f"{self.key},{self.sequence},{'D' if self.value is None else 'U'},{self.value or ''}\n"


@dataclass(eq=False)
class LandedFile:
    day: str
    name: str
    records: list
    # The identities of those that have reached the table.
    delivered: set = field(default_factory=set)
    # Whether a statement can remove exactly its rows, and the table still has them.
    is_removable: bool = True
    # Whether its rows were deleted on purpose.
    is_abandoned: bool = False

    def place(self):
        return self.day, [int(part) if part.isdigit() else part for part in re.split(r"(\d+)", self.name)]


class ExpectedTable:
    """An append table has each delivered identity once. A keyed table has the last event with the greatest sequence."""

    def __init__(self, is_keyed):
        self.is_keyed, self.appended, self.latest, self.erased = is_keyed, {}, {}, set()

    def deliver(self, record):
        if record.key in self.erased:
            return
        self.appended[record.identity] = record
        if record.sequence >= self.latest.get(record.key, record).sequence:
            self.latest[record.key] = record

    def delete(self, is_deleted):
        self.appended = {identity: row for identity, row in self.appended.items() if not is_deleted(row)}
        self.latest = {key: replace(row, value=None) if is_deleted(row) else row for key, row in self.latest.items()}

    def forget(self):
        self.appended, self.latest = {}, {}

    def rows(self):
        visible = [row for row in self.latest.values() if row.value] if self.is_keyed else self.appended.values()
        return Counter((row.key, row.sequence, row.value) for row in visible)


class Producer:
    """Writes the days of one table below a directory. It sets the times of files, so that nothing has to sleep."""

    def __init__(self, directory, dice, has_deletes):
        self.directory, self.dice, self.has_deletes = directory, dice, has_deletes
        self.files, self.numbers, self.sequence = [], itertools.count(100), 1
        self.days = (f"2026-{month:02}-{day:02}" for month in range(3, 13) for day in range(1, 29))
        self.time_ns = time.time_ns() - 10**14

    def path(self, file):
        return self.directory / file.day / file.name

    def record(self, key=None):
        number = next(self.numbers)
        is_delete = key in SHARED_KEYS and self.has_deletes and self.dice.random() < 0.25
        # Later values are not greater, so that a tie cannot be right by its values.
        return Record(number, key or number, self.sequence, None if is_delete else f"v{9999 - number}")

    def records(self, count, shares_keys=True):
        """Records for a file. The first has a key of its own."""
        self.sequence += self.dice.random() < 0.3
        keys = [self.dice.choice(SHARED_KEYS) if shares_keys else None for _ in range(count - 1)]
        return [self.record(key) for key in [None, *keys]]

    def anew(self, records):
        """Equal records with new identities."""
        return [replace(record, identity=next(self.numbers)) for record in records]

    def new_name(self):
        return f"late-{next(self.numbers)}.csv"

    def land(self, day, name, records):
        file = LandedFile(day, name, records)
        self.files.append(file)
        self.write(file)
        return file

    def write(self, file):
        """Writes the file in place, so that it keeps its inode."""
        path, text = self.path(file), HEADER + "".join(record.line() for record in file.records)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(gzip.compress(text.encode()) if file.name.endswith(".gz") else text.encode())
        self.time_ns += 40 * 10**9 + 1_234_567
        os.utime(path, ns=(self.time_ns, self.time_ns))

    def rename(self, file, name):
        self.path(file).rename(self.directory / file.day / name)
        file.name = name

    def remove(self, file):
        self.path(file).unlink()
        self.files.remove(file)

    def deliver(self, table):
        """Gives the table what it lacks, in the order of days and names."""
        for file in sorted(self.files, key=LandedFile.place):
            for record in file.records:
                if record.identity not in file.delivered:
                    file.delivered.add(record.identity)
                    table.deliver(record)
