"""The least that a batch takes on one core: see `benches/src/floor`. Not a table that anybody could go on with."""

import subprocess
import sys
from pathlib import Path

from peer import Peer, main


class Floor(Peer):
    process = None

    def prepare(self, base):
        (self.table / "base").symlink_to(base)

    def start(self):
        if self.keys != ["order_id"] or self.columns["order_id"] != "long":
            sys.exit("the floor is known for one integer key")
        binary = Path(self.settings["binary"]).with_name("floor")
        command = [binary, "--base", self.table / "base", "--table", self.table]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.answer()

    def answer(self):
        if not self.process.stdout.readline():
            sys.exit("the floor ended")

    def measured_process(self):
        return self.process.pid if self.process else super().measured_process()

    def apply(self, changes):
        self.process.stdin.write(f"{changes}\n")
        self.process.stdin.flush()
        self.answer()

    def check(self):
        options = "filename = true, file_row_number = true"
        rows = f"read_parquet(['{self.table}/base/*.parquet', '{self.table}/rows-*.parquet'], {options})"
        dead = f"read_parquet('{self.table}/dead-*.parquet')"
        return f"(select * from {rows} r anti join {dead} d on d.file = r.filename and d.row = r.file_row_number)"

    def close(self):
        if self.process:
            self.process.stdin.close()
            self.process.wait()


def engine(settings, table):
    floor = Floor(settings, table)
    if sys.argv[1] == "apply":
        floor.start()
    return floor


if __name__ == "__main__":
    main(engine)
