"""The ways in which a lifecycle loads the files below `landing/t` into its table."""

import json
from dataclasses import dataclass

COLUMNS = [{"name": name, "type": kind} for name, kind in dict(id="long", seq="long", op="string", v="string").items()]
KEYED = {"keys": ["id"], "sequence_by": "seq", "apply_as_deletes": "op = 'D'"}
AUTO_CDC = "KEYS (id) APPLY AS DELETE WHEN op = 'D' SEQUENCE BY seq"


@dataclass
class LoadPath:
    """A subclass has `commands`, the command lines that load whatever is new."""

    cli: object
    is_keyed: bool

    # The table that the model describes, and the one that takes the files.
    table = loaded = "t"
    # Whether it loads a file again after its rows were removed, and whether it knows which files belong to one day.
    is_apply = has_batch_ids = False

    @property
    def appends_files(self):
        return not self.is_keyed

    def spec(self):
        return {"schema": COLUMNS} | (KEYED if self.is_keyed else {"mode": "append"})

    def start(self):
        pass

    def rest(self):
        """Ends what a load has left running."""

    def files(self):
        return f"read_files('{self.cli.cwd}/landing/t', format => 'csv')"


class Apply(LoadPath):
    is_apply = True

    def start(self):
        self.cli.create({"name": "t"} | self.spec())

    def commands(self, days):
        return [["apply", "t", "landing/t"]]


class NewFiles(Apply):
    has_batch_ids = True

    def commands(self, days, prefix="day"):
        return [["apply", "t", f"landing/t/{day}", "--batch-id", f"{prefix}-{day}", "--new-files"] for day in days]


class Pipeline(LoadPath):
    entry = {}

    def start(self):
        tables = [{"match": "t", "name": "t"} | self.spec() | self.entry]
        self.cli.write("p.yaml", json.dumps({"name": "p", "source": {"path": "landing"}, "tables": tables}))

    def commands(self, days):
        return [["pipeline", "run", "-f", "p.yaml", "--once"]]


class Transform(Pipeline):
    entry = {"transform": "SELECT id, seq, op, v FROM (SELECT * FROM source WHERE id > 0)"}


class Script(LoadPath):
    def commands(self, days):
        return [["sql", self.script()]]

    def rest(self):
        # A node would take the files of the next step before the step is complete.
        if "TIDEGATE_ENDPOINT" in self.cli.env:
            for name in {row["name"] for row in self.cli.json("pipeline", "list")}:
                self.cli.run("pipeline", "drop", name)


class StreamingTable(Script):
    def script(self):
        return f"CREATE OR REFRESH STREAMING TABLE {self.loaded} AS SELECT * FROM STREAM {self.files()}"


class CopyInto(Script):
    def script(self):
        load = f"COPY INTO t FROM '{self.cli.cwd}/landing/t' FILEFORMAT = CSV"
        create = "CREATE TABLE IF NOT EXISTS t (id BIGINT, seq BIGINT, op STRING, v STRING)"
        return f"{create}; {load} FORMAT_OPTIONS ('header' = 'true', 'inferSchema' = 'true')"

    def rest(self):
        pass


class CdcFromFiles(Script):
    def script(self):
        source = f"(SELECT id, seq, op, v FROM STREAM {self.files()})"
        return f"CREATE OR REFRESH STREAMING TABLE t; CREATE FLOW f AS AUTO CDC INTO t FROM {source} {AUTO_CDC}"


class CdcFromBronze(StreamingTable):
    loaded, appends_files = "bronze", True

    def script(self):
        flow = f"CREATE FLOW f AS AUTO CDC INTO t FROM STREAM(bronze) {AUTO_CDC}"
        return f"{super().script()}; CREATE OR REFRESH STREAMING TABLE t; {flow}"


# Each path with whether its table is keyed.
EMBEDDED_PATHS = [(path, is_keyed) for path in (Apply, NewFiles, Pipeline, Transform) for is_keyed in (False, True)]
EMBEDDED_PATHS += [(StreamingTable, False), (CopyInto, False), (CdcFromFiles, True), (CdcFromBronze, True)]
NODE_PATHS = [(path, is_keyed) for path, is_keyed in EMBEDDED_PATHS if not issubclass(path, Pipeline)]
