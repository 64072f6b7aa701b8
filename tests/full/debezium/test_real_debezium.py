"""A table equals a real PostgreSQL database, whatever happens to Debezium's connector."""

import contextlib
import itertools
import json
import os
import random
import shutil
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.guide_shop import SHOP_SCHEMA, connector_settings, rapid_changes, rows_query

ROWS, WRITERS = 1200, 4
SCHEMA = f"""
CREATE TABLE seats (id bigint PRIMARY KEY, n bigint, body text, tags uuid[], data bytea, counts integer[]);
ALTER TABLE seats ALTER body SET STORAGE EXTERNAL, ALTER tags SET STORAGE EXTERNAL,
    ALTER data SET STORAGE EXTERNAL, ALTER counts SET STORAGE EXTERNAL;
INSERT INTO seats SELECT i, 0 FROM generate_series(1, {ROWS}) i;
INSERT INTO seats SELECT 0, 0, repeat('x', 9000), array_agg(md5(i::text)::uuid), repeat('y', 9000)::bytea, array_agg(i)
    FROM generate_series(1, 2000) i;
CREATE TABLE signals (id text PRIMARY KEY, type text, data text);
CREATE PUBLICATION dbz_publication FOR ALL TABLES;
"""
PLACEHOLDER = "hex:c0ffee00fe"
SEATS_OPTIONS = {
    "signal.data.collection": "public.signals",
    "unavailable.value.placeholder": PLACEHOLDER,
    "converter.schemas.enable": "false",
}


class Database:
    def __init__(self, port, stack):
        self.port = port
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        # PostgreSQL does not run as root.
        user = "nobody" if os.geteuid() == 0 else None
        if user:
            shutil.chown(directory, user)
        options = dict(user=user, cwd=directory, check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["initdb", "-N", "-A", "trust", "-U", "postgres", "-E", "UTF8", "data"], **options)
        settings = f"-F -h 127.0.0.1 -p {port} -k {directory} -c wal_level=logical"
        subprocess.run(["pg_ctl", "-D", "data", "-l", "log", "-o", settings, "start"], **options)
        stack.callback(subprocess.run, ["pg_ctl", "-D", "data", "-m", "immediate", "stop"], **options)
        self.sql(SCHEMA)

    def sql(self, text):
        command = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres"]
        return subprocess.check_output(command, input=text, text=True)

    def rows(self):
        columns = r"id, n, body, tags, replace(encode(data, 'base64'), E'\n', '') AS data, counts"
        return json.loads(self.sql(f"SELECT json_agg(r ORDER BY id) FROM (SELECT {columns} FROM seats) r"))

    @contextlib.contextmanager
    def long_transactions(self):
        """Overlapping transactions that each change other rows, so that no later change hides a lost one."""
        stop = threading.Event()

        def write(writer):
            untouched = f"(SELECT min(id) FROM seats WHERE n = 0 AND id > 0 AND id % {WRITERS} = {writer})"
            while not stop.is_set():
                self.sql(f"""BEGIN; UPDATE seats SET n = txid_current() WHERE id = {untouched};
                    DELETE FROM seats WHERE id = {untouched}; SELECT pg_sleep({1 + writer * 0.37});
                    INSERT INTO seats VALUES (1000000 + txid_current(), 1); COMMIT;""")

        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(write, writer) for writer in range(WRITERS)]
            try:
                yield
            finally:
                stop.set()
            for writer in writers:
                writer.result()


class Capture:
    """The records of successive connector processes."""

    def __init__(self, directory, eventually):
        self.directory, self.eventually = directory, eventually
        self.outputs, self.process = [], None

    def start(self, database, slot, options=SEATS_OPTIONS):
        self.database = database
        settings = options | {
            "name": slot,
            "slot.name": slot,
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "topic.prefix": "hall",
            "database.hostname": "127.0.0.1",
            "database.port": database.port,
            "database.user": "postgres",
            "database.dbname": "postgres",
            "offset.storage.file.filename": self.directory / f"{slot}.offsets",
            "offset.flush.interval.ms": 3000,
        }
        properties = self.directory / "connector.properties"
        properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self.outputs.append(self.directory / f"run-{len(self.outputs)}.jsonl")
        self.outputs[-1].touch()
        command = ["java", "-Xmx400m", "-XX:TieredStopAtLevel=1", "-Dfile.encoding=UTF-8", "Connector"]
        self.process = subprocess.Popen([*command, properties, self.outputs[-1]])

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def records(self):
        # The last line may be incomplete.
        return [json.loads(line) for output in self.outputs for line in output.read_bytes().split(b"\n")[:-1]]

    def wait_for(self, text, count=1):
        def is_there():
            assert self.process.poll() is None, "the connector stopped"
            return self.outputs[-1].read_bytes().count(text.encode()) >= count

        self.eventually(is_there, seconds=180)

    def catch_up(self):
        """Also updates the row whose other columns are TOASTed."""
        mark = self.database.sql("UPDATE seats SET n = -txid_current() WHERE id = 0 RETURNING n").strip()
        self.wait_for(f'"n":{mark},')

    def snapshot(self, kind):
        data = json.dumps({"data-collections": ["public.seats"], "type": kind})
        self.database.sql(f"SELECT pg_sleep(0.5); INSERT INTO signals VALUES ('{kind}', 'execute-snapshot', '{data}')")


def spec(name, **source):
    types = dict(id="long", n="long", body="string", tags="array<string>", data="binary", counts="array<integer>")
    source |= dict(format="debezium", table="public.seats", unavailable_value=PLACEHOLDER)
    return dict(name=name, keys=["id"], schema=[dict(name=n, type=t) for n, t in types.items()], source=source)


def overtaken(records):
    """The number of changes that follow a snapshot row of their key but have a lower LSN."""
    read, count = {}, 0
    for record in records:
        if (value := record["value"]) and value["source"]["table"] == "seats":
            key, lsn = record["key"]["id"], int(json.loads(value["source"]["sequence"])[1])
            count += value["op"] != "r" and lsn < read.get(key, 0)
            if value["op"] == "r":
                read[key] = lsn
    return count


@pytest.mark.timeout(1200)
def test_the_table_equals_the_database(cli, tmp_path, free_port, eventually):
    capture, applied = Capture(tmp_path, eventually), 0
    cli.create(spec("seats"))

    def check(stage=None, **source):
        """Applies the new records; with a stage, also all records in random order to a new table."""
        nonlocal applied
        capture.catch_up()
        records, expected = capture.records(), capture.database.rows()
        new, applied = records[applied:], len(records)
        cli.apply("seats", new)
        assert cli.rows("seats") == expected
        if stage:
            cli.create(spec(stage, **source))
            random.Random(stage).shuffle(records)
            for part in range(3):
                cli.apply(stage, records[part::3])
            assert cli.rows(stage) == expected
        return new

    with contextlib.ExitStack() as stack:
        database = Database(free_port(), stack)
        stack.callback(capture.kill)
        with database.long_transactions():
            capture.start(database, "one")
            capture.wait_for('"snapshot":"last')
        assert overtaken(check("initial"))

        with database.long_transactions():
            capture.snapshot("incremental")
            capture.wait_for('"snapshot":"incremental"', 1025)
        assert overtaken(check("incremental"))

        with database.long_transactions():
            capture.snapshot("blocking")
            capture.wait_for('"snapshot":"last', 2)
        assert overtaken(check("blocking"))

        with database.long_transactions():
            database.sql("SELECT pg_sleep(4)")
            capture.catch_up()
            capture.kill()
            capture.start(database, "one")
            capture.catch_up()
        check("killed")

        # The connector loses its slot and offsets while rows are deleted.
        capture.kill()
        with database.long_transactions():
            capture.start(database, "two")
            capture.wait_for('"snapshot":"last')
        assert "error[RESNAPSHOT]" in cli.fails("apply", "seats", cli.write("new.jsonl", capture.records()[applied:]))
        cli.run("table", "alter", "seats", "-f", "-", stdin=json.dumps(spec("seats", on_resnapshot="sync")))
        assert overtaken(check("resnapshot", on_resnapshot="sync"))

        capture.kill()
        old = capture.records()
        capture.start(Database(free_port(), stack), "three")
        stack.callback(capture.kill)
        capture.wait_for('"snapshot":"last')
        assert "error[SOURCE_RESET]" in cli.fails("apply", "seats", cli.write("new.jsonl", capture.records()[applied:]))
        cli.run("table", "new-epoch", "seats")
        check()
        cli.apply("seats", old)
        assert cli.rows("seats") == capture.database.rows()


@pytest.mark.timeout(1200)
def test_files_ordered_by_whole_seconds_give_the_rows_of_the_database(cli, tmp_path, free_port, eventually):
    capture, pick, applied = Capture(tmp_path, eventually), random.Random(1), 0
    orders = dict(keys=["id"], sequence_by="updated_at", source=dict(format="debezium", table="public.orders"))
    cli.create(orders | dict(name="orders"))

    def assert_equal(table):
        assert cli.rows(table, "--columns", "id,state,n") == json.loads(database.sql(rows_query("orders")))

    def change_and_check(mark):
        """Applies the new records in batches that end within a second."""
        nonlocal applied
        database.sql(rapid_changes(pick, mark))
        capture.wait_for(f'"n":{mark},', 2)
        records = capture.records()
        while applied < len(records):
            batch = records[applied : applied + pick.randint(1, 200)]
            assert "NULLS_REPLACED" not in [warning["code"] for warning in cli.apply("orders", batch)["warnings"]]
            applied += len(batch)
        assert_equal("orders")

    with contextlib.ExitStack() as stack:
        database = Database(free_port(), stack)
        database.sql(SHOP_SCHEMA)
        stack.callback(capture.kill)
        capture.start(database, "shop", connector_settings())
        capture.wait_for('"snapshot":"last"')
        change_and_check(101)

        # The connector has not stored its latest position, so it sends some changes again.
        database.sql(rapid_changes(pick, 102))
        capture.wait_for('"n":102,', 2)
        capture.kill()
        capture.start(database, "shop", connector_settings())
        change_and_check(103)

        cli.create(orders | dict(name="at_once"))
        cli.apply("at_once", capture.records())
        assert_equal("at_once")


@pytest.mark.timeout(1200)
def test_three_tenants_on_two_servers_share_a_history(cli, tmp_path, free_port, eventually):
    entry = dict(match="t_*.orders", name="orders", stored_as_scd_type=2)
    captures, landed, marks = {}, {}, itertools.count(1000)

    def connect(tenant, slot):
        options = {"table.include.list": f"{tenant}.orders", "converter.replace.null.with.default": "false"}
        captures[tenant].start(servers[tenant], slot, options)
        captures[tenant].wait_for('"snapshot":"last"')

    def join(tenant):
        servers[tenant].sql(f"""CREATE SCHEMA {tenant}; CREATE TABLE {tenant}.orders (id int PRIMARY KEY, n int);
            INSERT INTO {tenant}.orders SELECT i, 0 FROM generate_series(1, 6) i""")
        (tmp_path / tenant).mkdir()
        captures[tenant], landed[tenant] = Capture(tmp_path / tenant, eventually), 0
        stack.callback(captures[tenant].kill)
        connect(tenant, tenant)

    def run(code=0):
        """Changes a row of every tenant, lands the new records, and runs the pipeline."""
        for tenant, capture in captures.items():
            mark = next(marks)
            servers[tenant].sql(f"UPDATE {tenant}.orders SET n = {mark} WHERE id = 1")
            capture.wait_for(f'"n":{mark}')
            records = capture.records()
            cli.write(f"in/{mark}.jsonl", records[landed[tenant] :])
            landed[tenant] = len(records)
        file = dict(name="p", source=dict(format="debezium", path="in", settle="0s"), tables=[entry])
        return cli.run("pipeline", "run", "-f", cli.write("p.yaml", json.dumps(file)), "--once", code=code).stderr

    def check():
        run()
        for tenant in captures:
            rows = json.loads(servers[tenant].sql(f"SELECT json_agg(r ORDER BY id) FROM {tenant}.orders r"))
            own = f"_source_table = 'postgres.{tenant}.orders' AND __END_AT IS NULL"
            assert cli.json("sql", f"SELECT {', '.join(rows[0])} FROM orders WHERE {own} ORDER BY id") == rows, tenant

    with contextlib.ExitStack() as stack:
        old, new = Database(free_port(), stack), Database(free_port(), stack)
        servers = {"t_1": old, "t_2": old, "t_3": new}
        # The log of the late tenant's server stays far below that of the first.
        old.sql("INSERT INTO signals VALUES (txid_current()); SELECT pg_switch_wal();\n" * 8)
        join("t_1")
        join("t_2")
        check()
        join("t_3")
        check()

        captures["t_2"].kill()
        old.sql("DELETE FROM t_2.orders WHERE id = 2; UPDATE t_2.orders SET n = 5 WHERE id = 3")
        connect("t_2", "again")
        assert "set `source.on_resnapshot: sync` to delete the rows of postgres.t_2.orders that it lacks" in run(code=1)
        entry["source"] = dict(on_resnapshot="sync")
        check()

        for tenant in "t_3", "t_1", "t_2":
            servers[tenant].sql(f"""ALTER TABLE {tenant}.orders ADD tier int DEFAULT 7;
                UPDATE {tenant}.orders SET tier = NULL WHERE id = 4; DELETE FROM {tenant}.orders WHERE id = 5""")
            check()
        assert cli.json("sql", "SELECT count(*) AS n FROM orders WHERE id = 6") == [{"n": 3}]
