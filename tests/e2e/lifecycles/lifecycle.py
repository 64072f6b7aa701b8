"""The life of a table: reruns, late files, corrections and removals, each followed by a load and by a second load.

A method with `@situation` is one operation. Every feature that loads, removes or rebuilds rows adds one. Its condition
is the only list of exceptions. A stop is allowed only where the situation expects it, must change nothing, and ends by
the remedy of its hint that matches the producer's intent.
"""

import os
import re
import shlex
import time
from collections import Counter
from dataclasses import replace

from load_paths import CdcFromBronze
from producer import ExpectedTable, Producer

SITUATIONS = {}


def situation(is_possible=lambda path: True):
    def register(method):
        SITUATIONS[method.__name__] = is_possible
        return method

    return register


def owns_rows(path):
    """A flow from bronze takes only inserts, so nothing may remove rows from that table."""
    return not isinstance(path, CdcFromBronze)


def quoted_command(hint):
    return shlex.split(re.search("`tidegate ([^`]*)`", hint)[1])


class Lifecycle:
    def __init__(self, path, dice, restart=None):
        self.path, self.cli, self.dice, self.restart = path, path.cli, dice, restart
        self.producer = Producer(self.cli.cwd / "landing/t", dice, has_deletes=path.is_keyed)
        self.expected = ExpectedTable(path.is_keyed)
        self.steps = []

    def possible(self):
        return [name for name, is_possible in SITUATIONS.items() if is_possible(self.path)]

    def run(self, situations):
        self.path.start()
        for name in ["new_day", *situations]:
            self.steps.append(name)
            getattr(self, name)()

    def check(self):
        found = Counter((row["id"], row["seq"], row["v"]) for row in self.cli.json("read", self.path.table))
        wanted = self.expected.rows()
        assert found == wanted, f"after {self.steps}: missing {wanted - found}, extra {found - wanted}"

    def attempt(self, commands):
        """The output of the first command that fails, or None."""
        failures = (done for done in (self.cli.run(*command, code=None) for command in commands) if done.returncode)
        failure = next(failures, None)
        self.path.rest()
        return failure and failure.stderr

    def load(self, *days, options=()):
        """Loads these days, and again as after a lost reply, which must change nothing."""
        self.producer.deliver(self.expected)
        for extra in (options, ()):
            failure = self.attempt([*command, *extra] for command in self.path.commands(days))
            assert not failure, f"after {self.steps}: {failure}"
            self.check()

    def stop(self, day, cause):
        """The hint of the stop that a day causes."""
        failure = self.attempt(self.path.commands([day]))
        assert failure and cause in failure, f"after {self.steps}: expected {cause}, found {failure}"
        self.check()
        return failure.partition("hint: ")[2]

    def days(self):
        return sorted({file.day for file in self.producer.files})

    def late(self, day=None, **options):
        """Lands a file without loading it."""
        day = day or self.dice.choice(self.days())
        return self.producer.land(day, self.producer.new_name(), self.producer.records(4, **options))

    def loaded_file(self):
        """A loaded file that is not compressed, and whose rows the table has and can tell from others."""
        files = [file for file in self.producer.files if file.is_removable and not file.name.endswith(".gz")]
        if not files:
            files.append(self.late())
            self.load(files[0].day)
        return self.dice.choice(files)

    def delete_rows(self, files):
        values = {record.value for file in files for record in file.records}
        self.cli.run("sql", f"DELETE FROM t WHERE v IN ({', '.join(map(repr, values))})")
        self.expected.delete(lambda row: row.value in values)

    def force(self, day):
        """Loads a day with `--force`, which also brings back the abandoned files that the command names."""
        for file in self.producer.files:
            if file.is_abandoned and (file.day == day or not self.path.has_batch_ids):
                file.delivered, file.is_abandoned = set(), False
        self.load(day, options=["--force"])

    def grow(self, file):
        file.records += self.producer.records(3)
        self.producer.write(file)

    def rewrite(self, file, records, wants_it=True):
        """Replaces the content of a loaded file."""
        earlier, file.records = replace(file), self.producer.anew(records)
        self.producer.write(file)
        if self.path.appends_files:
            hint = self.stop(file.day, "CHANGED_FILE")
            assert "move it out of the source" in hint and "delete its earlier rows" in hint
            if wants_it and owns_rows(self.path):
                self.delete_rows([earlier])
                self.cli.run(*quoted_command(hint))
            else:
                self.producer.remove(file)
                self.late(file.day)
        self.load(file.day)

    def corrected(self, file):
        records, line = list(file.records), self.dice.randrange(1, len(file.records))
        records[line] = self.producer.record(records[line].key)
        # It must differ, also if it replaces a delete.
        records[line] = replace(records[line], value=f"c{records[line].identity}")
        return records

    @situation()
    def new_day(self):
        day, first, second = next(self.producer.days), self.producer.records(4), self.producer.records(4)
        # A tie within a file, and one between files whose numbers sort otherwise as text.
        first += [self.producer.record(key) for key in (1, 1, 2)]
        self.producer.land(day, "part-9.csv", first)
        self.producer.land(day, "part-10.csv", [*second, self.producer.record(2)])
        self.load(day)

    @situation()
    def late_file(self):
        self.load(self.late().day)

    @situation(lambda path: path.has_batch_ids)
    def backfill(self):
        self.late_file()
        failure = self.attempt(self.path.commands(self.days(), prefix=f"backfill{len(self.steps)}"))
        assert not failure, f"after {self.steps}: {failure}"
        self.check()

    @situation()
    def grown_file(self):
        file = self.loaded_file()
        # The earlier records of the file would now win their ties against this one.
        keys = [record.key for record in file.records[1:]]
        later = [replace(self.producer.record(key), sequence=file.records[-1].sequence) for key in keys if key < 100]
        self.load(self.producer.land(file.day, self.producer.new_name(), [self.producer.record(), *later]).day)
        self.grow(file)
        self.load(file.day)

    @situation()
    def corrected_file(self):
        file = self.loaded_file()
        self.rewrite(file, self.corrected(file), wants_it=self.dice.random() < 0.6)

    @situation(owns_rows)
    def reverted_file(self):
        file = self.late(shares_keys=False)
        original = file.records
        self.load(file.day)
        self.rewrite(file, self.corrected(file))
        self.rewrite(file, original)

    @situation(lambda path: not (path.has_batch_ids and path.appends_files))
    def overwritten_file(self):
        file = self.loaded_file()
        file.records = self.producer.records(4)
        self.producer.write(file)
        self.load(file.day)

    @situation()
    def renamed_file(self):
        file = self.loaded_file()
        self.producer.rename(file, self.producer.new_name())
        self.load(file.day)
        if self.dice.random() < 0.5:
            self.rewrite(file, self.corrected(file))

    @situation()
    def compressed_file(self):
        file = self.loaded_file()
        self.producer.path(file).unlink()
        file.name += ".gz"
        self.producer.write(file)
        self.load(file.day)

    @situation()
    def rotated_file(self):
        file = self.loaded_file()
        name = file.name
        file.records += self.producer.records(2, shares_keys=False)
        self.producer.write(file)
        self.producer.rename(file, self.producer.new_name())
        self.producer.land(file.day, name, self.producer.records(4))
        self.load(file.day)

    # Without a batch id, an append table cannot tell this from new records.
    @situation(lambda path: path.has_batch_ids or not path.appends_files)
    def exported_again(self):
        day = next(self.producer.days)
        earlier = [self.late(day), self.late(day)]
        self.load(day)
        for file in earlier:
            self.producer.remove(file)
        records = self.producer.anew(record for file in earlier for record in file.records)
        self.producer.land(day, self.producer.new_name(), records)
        if not self.path.appends_files:
            return self.load(day)
        assert "delete the earlier rows and submit the batch again with --force" in self.stop(day, "REPEATED_EXPORT")
        self.delete_rows(earlier)
        return self.force(day)

    @situation()
    def equal_day(self):
        first, second = next(self.producer.days), next(self.producer.days)
        records = self.producer.records(3)
        more = self.producer.records(2) if self.dice.random() < 0.5 else []
        for day, content in (first, records), (second, self.producer.anew(records) + more):
            self.producer.land(day, "sales.csv", content).is_removable = False
            self.load(day)

    @situation()
    def archived_file(self):
        file = self.loaded_file()
        self.producer.remove(file)
        self.load(self.late(file.day).day)

    @situation(owns_rows)
    def deleted_rows(self):
        file = self.late(shares_keys=False)
        self.load(file.day)
        self.delete_rows([file])
        file.is_removable, file.is_abandoned = False, True
        if self.path.is_apply:
            is_forced = self.dice.random() < 0.6
            if is_forced and self.dice.random() < 0.5:
                self.grow(file)
            hint = self.stop(file.day, "FILE_ROWS_DELETED")
            assert "with --force" in hint
            if is_forced:
                return self.force(file.day)
            self.cli.run(*quoted_command(hint))
        return self.load(file.day)

    @situation(owns_rows)
    def truncated_table(self):
        self.cli.run("sql", "TRUNCATE TABLE t")
        self.expected.delete(lambda row: True)
        for file in self.producer.files:
            if self.path.is_apply:
                file.delivered, file.is_abandoned = set(), False
            else:
                file.is_removable = False
        if self.path.is_apply:
            self.expected.forget()
        self.load(*self.days())

    @situation(owns_rows)
    def restored_table(self):
        version = self.cli.json("table", "describe", "t")["version"]
        file = self.late()
        assert not self.attempt(self.path.commands([file.day]))
        self.cli.run("restore", "t", "--version", version)
        if self.dice.random() < 0.5:
            file.records = self.corrected(file)
            self.producer.write(file)
        self.load(file.day)

    @situation()
    def open_last_line(self):
        file = self.late()
        path = self.producer.path(file)
        path.write_text(path.read_text().removesuffix("\n"))
        os.utime(path, (time.time() - 60,) * 2)
        if self.path.is_apply:
            self.load(file.day)
        else:
            assert "end its last line" in self.stop(file.day, file.name)
        self.producer.write(file)
        self.load(file.day)

    @situation(owns_rows)
    def erased_record(self):
        file = self.late()
        self.load(file.day)
        key = file.records[0].key
        self.cli.run("erase", "t", "--where", f"id = {key}")
        self.expected.delete(lambda row: row.key == key)
        self.expected.erased.add(key)
        # The record gets another number too.
        self.rewrite(file, [self.producer.record(), *self.corrected(file)])
        file.is_removable = False

    @situation()
    def compacted_table(self):
        self.cli.run("optimize", self.path.loaded, "--full")
        self.late_file()

    @situation(lambda path: isinstance(path, CdcFromBronze))
    def rebuilt_silver(self):
        self.compacted_table()
        self.cli.run("sql", "DROP TABLE t")
        self.load(*self.days())

    # Every embedded command is a new process.
    @situation(lambda path: "TIDEGATE_ENDPOINT" in path.cli.env)
    def restarted_node(self):
        self.restart()
        self.load(*self.days())
