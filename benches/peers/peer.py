"""What the engines of `benches/run compare` have in common: their shape, the settings of a run, and what is measured.

An engine is a program: `prepare SETTINGS TABLE BASE` loads a table, `apply SETTINGS TABLE CHANGES…` applies batches
one after the other, `check SETTINGS TABLE` says how DuckDB reads the rows. Each prints a line of JSON for each thing
that it did.
"""

import json
import os
import resource
import sys
import time
from pathlib import Path


class Peer:
    """An engine with its table; others fill in the three steps."""

    def __init__(self, settings, table):
        self.settings, self.table = settings, table
        self.keys, self.columns = settings["keys"], settings["columns"]

    def prepare(self, base):
        """Loads the Parquet files of a directory."""
        raise NotImplementedError

    def apply(self, changes):
        """Applies a Parquet file of changes; may return figures that it knows better than the meter."""
        raise NotImplementedError

    def check(self):
        """The table's rows as a relation that DuckDB reads; by default those of a Delta table."""
        return f"delta_scan('{self.table}')"

    def measured_process(self):
        """The process that is measured, with those that it started."""
        return os.getpid()

    def close(self):
        """Ends what runs."""

    # The same merge for all that speak SQL. A batch is reduced to the newest event of each key first, as `MERGE`
    # demands. A sequence of 0 and below is older than every row that was there or is deleted.

    def newest(self, changes):
        """The newest event of each key of a relation of changes."""
        keys = ", ".join(self.keys)
        numbered = f"select *, row_number() over (partition by {keys} order by _seq desc) as place from {changes}"
        return f"select * from ({numbered}) where place = 1"

    def merge(self, target, newest):
        """The statement that merges them into a table."""
        same = " and ".join(f"t.{key} = s.{key}" for key in self.keys)
        updates = ", ".join(f"{name} = s.{name}" for name in self.columns if name not in self.keys)
        values = ", ".join(f"s.{name}" for name in self.columns)
        return f"""
            merge into {target} as t using {newest} as s on {same}
            when matched and s.op = 'D' and s._seq > t._seq then delete
            when matched and s.op <> 'D' and s._seq > t._seq then update set {updates}
            when not matched and s.op <> 'D' and s._seq > 0 then insert ({", ".join(self.columns)}) values ({values})
        """


def descendants(pid):
    """A process and all that it started and that still run."""
    children = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            number, rest = stat.read_text().split(" ", 1)
            children.setdefault(int(rest.rsplit(")", 1)[1].split()[1]), []).append(int(number))
        except (FileNotFoundError, ProcessLookupError):
            pass  # it ended
    found = [pid]
    for one in found:
        found.extend(children.get(one, []))
    return found


def cpu_seconds(pid):
    """User and system time so far, of processes that ended only where this process waited for them."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    used = ended.ru_utime + ended.ru_stime if pid == os.getpid() else 0
    for one in descendants(pid):
        try:
            used += time.clock_gettime((~one << 3) | 2)  # Linux: the CPU clock of another process
        except OSError:
            pass
    return used


def peak_mib(pid):
    """The greatest resident sizes since `forget_peak`, of all processes together."""
    peak = 0
    for one in descendants(pid):
        try:
            lines = Path(f"/proc/{one}/status").read_text().splitlines()
            peak += sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024
        except (FileNotFoundError, ProcessLookupError):
            pass
    return peak


def forget_peak(pid):
    for one in descendants(pid):
        try:
            Path(f"/proc/{one}/clear_refs").write_text("5")
        except (FileNotFoundError, ProcessLookupError):
            pass


def files_below(table):
    found = {}
    for path in Path(table).rglob("*"):
        if path.is_file():
            status = path.stat()
            found[path] = (status.st_size, status.st_mtime_ns, status.st_ino)
    return found


def measure(peer, work):
    """Does something and prints what it cost."""
    process = peer.measured_process()
    forget_peak(process)
    before, used, started = files_below(peer.table), cpu_seconds(process), time.monotonic()
    known = work() or {}
    cost = {"wall_s": time.monotonic() - started, "cpu_s": cpu_seconds(process) - used, "peak_mib": peak_mib(process)}
    written = (state[0] for path, state in files_below(peer.table).items() if before.get(path) != state)
    cost["written_mib"] = sum(written) / 2**20
    print(json.dumps(cost | known), flush=True)


def main(engine):
    """The program of an engine."""
    step, settings, table, *paths = sys.argv[1:]
    peer = engine(json.loads(Path(settings).read_text()), Path(table).resolve())
    try:
        if step == "prepare":
            peer.table.mkdir(parents=True)
            measure(peer, lambda: peer.prepare(Path(paths[0]).resolve()))
        elif step == "apply":
            for path in paths:
                measure(peer, lambda: peer.apply(Path(path).resolve()))
        elif step == "check":
            print(json.dumps({"relation": peer.check()}), flush=True)
        else:
            sys.exit(f"{step} is no step")
    finally:
        peer.close()
