"""A standby, a pooler, an SSH tunnel, and a slot that `pg_upgrade` kept."""

import contextlib
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from postgres_server import PASSWORD, Database, Server
from support.mirror import writers

TOOLS = Path(os.environ["TIDEGATE_TEST_TOOLS"])
TABLES = """
    CREATE TABLE keyed (id int PRIMARY KEY, v text);
    INSERT INTO keyed SELECT n, repeat(md5(n::text), 8) FROM generate_series(1, 20000) n;
    CREATE TABLE heap (id int, v text); ALTER TABLE heap REPLICA IDENTITY FULL;
"""


@pytest.fixture
def start(tmp_path):
    def server(name, *args, **settings):
        (tmp_path / name).mkdir()
        return stack.enter_context(contextlib.closing(Server(tmp_path / name, *args, **settings)))

    with contextlib.ExitStack() as stack:
        yield server


@pytest.fixture
def db(start, cli):
    database = Database(start("primary"), "shop", cli)
    database.sql(TABLES)
    return database


@contextlib.contextmanager
def daemon(db, package, program, *args, port, eventually):
    """Runs a program of a Debian package, as a user that is not root."""
    prefix = TOOLS / f"debian-{package}"
    command = [*db.server.command(prefix / program, *args)]
    env = os.environ | {"LD_LIBRARY_PATH": str(prefix / "libraries")}
    with subprocess.Popen(command, env=env, start_new_session=True) as process:
        try:
            eventually(lambda: process.poll() is not None or socket.socket().connect_ex(("127.0.0.1", port)) == 0)
            assert process.poll() is None
            yield process
        finally:
            process.kill()


def change(rng):
    key = rng.randrange(100)
    return f"INSERT INTO heap (id, v) VALUES ({key}, 'a'); UPDATE keyed SET v = '{rng.random()}' WHERE id = {key}"


def schema_change(rng):
    table, column = rng.choice(["keyed", "heap"]), rng.choice("xy")
    return rng.choice([f"ALTER TABLE {table} ADD {column} int DEFAULT 3", f"ALTER TABLE {table} DROP {column}"])


def kill_under_schema_changes(db):
    """Afterwards the tables have their first columns again."""
    with writers(lambda script: db.sql("\n\\set ON_ERROR_STOP off\n" + script), change, "SELECT 1", schema_change):
        db.kill_and_restart(2)
    db.sql("".join(f"ALTER TABLE {t} DROP IF EXISTS x, DROP IF EXISTS y;" for t in ("keyed", "heap")))


def test_a_standby_is_mirrored_under_writes_and_after_its_promotion(db, cli, start, eventually):
    standby = start("standby", db.server)
    cli.env["PG_URL"] = db.url.replace(f":{db.server.port}/", f":{standby.port}/")
    assert "CREATE PUBLICATION tidegate" in db.sync(code=1)
    db.admin("CREATE PUBLICATION tidegate FOR ALL TABLES")
    eventually(lambda: "hot_standby_feedback is off" in db.sync(code=1))
    standby.sql("ALTER SYSTEM SET hot_standby_feedback = on; SELECT pg_reload_conf()")
    with writers(db.sql, change, "SELECT pg_sleep(0.02)"):
        with db.running() as diagnostics:
            eventually(lambda: db.admin("SELECT pg_log_standby_snapshot()") and "heap: copied all" in diagnostics())
        # Each copy of a table without a key must know which open transactions its snapshot lacks.
        for _ in range(5):
            cli.run("pipeline", "recopy", "shop", "--table", "shop.heap")
            db.sync()
    db.sql("ALTER TABLE keyed ADD n int DEFAULT 1; DELETE FROM heap WHERE id < 10")
    eventually(lambda: standby.sql("SELECT count(*) FROM heap WHERE id < 10", "shop") == "0")
    db.sync()
    db.assert_mirrored("keyed", "heap")
    assert db.recopies() == {}
    kill_under_schema_changes(db)
    standby.sql("SELECT pg_promote()")
    db.server = standby
    db.sql("UPDATE keyed SET n = 2 WHERE id < 5")
    db.sync()
    db.assert_mirrored("keyed", "heap")


def test_a_pooler_allows_polling_and_keeps_no_setting(db, cli, free_port, eventually):
    port, users = free_port(), cli.cwd / cli.write("users", f'"shop" "{PASSWORD}"\n')
    settings = f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\n"
    settings += f"auth_file = {users}\npool_mode = transaction\ndefault_pool_size = 2\n"
    file = cli.write("pgbouncer.ini", f"[databases]\n* = host=127.0.0.1 port={db.server.port}\n[pgbouncer]\n{settings}")
    db.sql("ALTER TABLE heap ADD i interval DEFAULT '1 day', ADD b bytea DEFAULT 'a'; INSERT INTO heap VALUES (1)")
    db.admin("ALTER ROLE shop SET bytea_output = escape; ALTER ROLE shop SET search_path = mine")
    url = cli.env["PG_URL"] = db.url.replace(f":{db.server.port}/", f":{port}/")
    with daemon(db, "pgbouncer", "usr/sbin/pgbouncer", cli.cwd / file, port=port, eventually=eventually):
        assert "connect to PostgreSQL directly" in db.sync(code=1)
        assert db.slots() == []
        db.pipeline("[{match: public.*, name: 'shop.{table}', poll: {}}]")
        db.sync()
        db.sql("DELETE FROM keyed WHERE id > 10")
        db.sync()
        assert db.server.run("psql", "-XAt", url, "-c", "SHOW search_path") == "mine"
    db.assert_mirrored("keyed", "heap")
    assert cli.rows("shop.heap")[0]["i"] == "P1D"


def test_a_tunnel_checks_the_host_key_and_returns_after_it_is_cut_or_goes_silent(db, cli, free_port, eventually):
    port, home = free_port(), cli.cwd
    for name, kind, phrase in [
        ("host", "rsa", ""),
        ("second", "ecdsa", ""),
        ("other", "rsa", ""),
        ("own", "ed25519", "x"),
    ]:
        subprocess.run(["ssh-keygen", "-q", "-t", kind, "-N", phrase, "-f", home / name], check=True)
    options = {"ListenAddress": f"127.0.0.1:{port}", "AuthorizedKeysFile": home / "own.pub", "StrictModes": "no"}
    arguments = [f"-o{name}={value}" for name, value in (options | {"PidFile": "none"}).items()]
    arguments += ["-D", "-e", "-f", "/dev/null", "-h", home / "second", "-h", home / "host"]
    user = subprocess.check_output(db.server.command("/usr/bin/id", "-un"), text=True).strip()
    url = f"{db.url}?ssh={user}@127.0.0.1:{port}&ssh_known_hosts=known&ssh_passphrase=x&ssh_key="
    with daemon(db, "ssh", "usr/sbin/sshd", *arguments, port=port, eventually=eventually) as sshd:
        for known, key, error in [(None, "own", "not known"), ("other", "own", "differs"), ("host", "other", "log in")]:
            cli.write("known", f"[127.0.0.1]:{port} {(home / f'{known}.pub').read_text()}" if known else "\n")
            cli.env["PG_URL"] = url + key
            assert error in db.sync(code=1)
        subprocess.run(["ssh-keygen", "-q", "-H", "-f", home / "known"], check=True, capture_output=True)
        cli.env["PG_URL"] = url + "own"
        with db.running():
            eventually(lambda: not db.differences("keyed"))
            for number, fault in enumerate([signal.SIGKILL, signal.SIGSTOP]):
                sessions = descendants(sshd.pid)
                with writers(db.sql, change, "SELECT pg_sleep(0.02)"):
                    send_signal(sessions, fault)
                    db.sql(f"DELETE FROM keyed WHERE id % 7 = {number}")
                eventually(lambda: not db.differences("keyed") and not db.differences("heap"), 120)
            send_signal(sessions, signal.SIGKILL)
        assert db.recopies() == {}
        kill_under_schema_changes(db)
        db.sync()
    db.assert_mirrored("keyed", "heap")


def send_signal(processes, number):
    assert processes
    for process in processes:
        # A session's monitor exits when its child is killed.
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, number)


def descendants(process):
    children = map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split())
    return [own for child in children for own in [*descendants(child), child]]


@pytest.mark.parametrize("publication", ["", "CREATE PUBLICATION tidegate FOR TABLE keyed, heap"])
def test_a_slot_that_pg_upgrade_kept_needs_no_copy(cli, start, publication):
    old, new = start("old", bin=TOOLS / "conda-postgresql-17/bin"), start("new")
    db = Database(old, "shop", cli)
    db.admin(f"SET ROLE shop; {TABLES} INSERT INTO heap VALUES (1); RESET ROLE; {publication}")
    db.sync()
    db.sql("DELETE FROM keyed WHERE id > 100")
    db.sync()
    for server in (old, new):
        server.stop(crash=False)
        (server.data / "pg_hba.conf").write_text("local all all trust\n" + (server.data / "pg_hba.conf").read_text())
    new.run("pg_checksums", "--disable", "-N", "-D", new.data)
    places = ["-b", old.bin, "-d", old.data, "-D", new.data, "-s", new.data.parent]
    with contextlib.chdir(new.data.parent):
        new.run("pg_upgrade", "-U", "postgres", "-N", *places)
    new.start()
    db.server, cli.env["PG_URL"] = new, db.url.replace(f":{old.port}/", f":{new.port}/")
    for number in range(2):
        db.sql(f"UPDATE keyed SET v = '{number}' WHERE id < 5; UPDATE heap SET id = id + 1")
        assert "copying" not in db.sync()
        db.assert_mirrored("keyed", "heap")
