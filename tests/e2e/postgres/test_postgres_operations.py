"""Preflight, secrets, the slot's life and recovery."""

import subprocess
import urllib.request

import pytest
from postgres_server import PASSWORD, Server

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)"


def test_the_sql_that_preflight_prints_fixes_every_problem(db, cli):
    db.sql(
        f"{TABLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; "
        "CREATE UNLOGGED TABLE cache (id int)"
    )
    db.admin(f"CREATE SCHEMA s; CREATE TABLE s.u (id int PRIMARY KEY); CREATE ROLE r{db.name} LOGIN PASSWORD 'p'")
    cli.env["PG_URL"] = db.server.url(db.name, f"r{db.name}:p")
    file = db.pipeline("[{name: 'shop.{table}'}]")
    error = cli.fails("pipeline", "validate", "-f", file, code=2)
    for problem in ["may not replicate", "may not use schema s", "must own public.t", "may not read s.u"]:
        assert problem in error
    assert "SOURCE_NOT_READY" in db.sync(code=1)
    assert db.slots() == []
    db.admin(error.partition("run as an administrator:")[2])
    assert "SOURCE_TABLE_SKIPPED" in db.sync()
    db.assert_mirrored("t")


@pytest.mark.core
def test_mirror_keeps_the_password_to_itself_and_drop_removes_the_slot(db, cli):
    db.sql(TABLE)
    url = f"{db.url}?sslmode=disable"
    outputs = [cli.run("mirror", url, "--name", "shop", flag) for flag in ("--print", "--once")]
    outputs += [cli.run("pipeline", command, "shop") for command in ("show", "status", "events")]
    outputs.append(cli.run("mirror", url.replace("open", "wrong"), "--once", code=1))
    assert "password authentication failed" in outputs[-1].stderr
    assert not any("sesame" in done.stdout + done.stderr for done in outputs)
    assert not any(b"sesame" in path.read_bytes() for path in cli.cwd.rglob("*") if path.is_file())
    db.sql("INSERT INTO t VALUES (2, 2)")
    cli.run("pipeline", "run", "-f", "-", "--once", stdin=outputs[0].stdout, env={"PGPASSWORD": PASSWORD})
    db.assert_mirrored("t")
    assert "was not dropped" in cli.fails("pipeline", "drop", "shop", code=2)
    cli.run("pipeline", "drop", "shop", env={"PGPASSWORD": PASSWORD})
    assert (db.slots(), db.admin("TABLE pg_publication")) == ([], "")


def test_what_cannot_be_mirrored_is_refused(db, cli):
    db.sql(TABLE)
    assert "no entry in `tables` matches" in cli.fails("mirror", db.url, "--tables", "typo", "--once", code=None)
    for setting in ["sequence_by: v", "max_delete_fraction: 0.5"]:
        assert setting.partition(":")[0] in cli.fails(
            "pipeline", "validate", "-f", db.pipeline(f"[{{{setting}}}]"), code=2
        )
    cli.create({"name": "t", "keys": ["k"], "sequence_by": "k"})
    db.pipeline("[{name: t}]")
    assert "TABLE_EXISTS" in db.sync(code=1)


def test_a_lost_slot_is_an_error_until_the_tables_are_copied_again(db, cli):
    db.sql(TABLE)
    db.sync()
    damages = [
        "SELECT pg_replication_slot_advance('{}', pg_current_wal_lsn())",
        "SELECT pg_drop_replication_slot('{}')",
    ]
    for key, damage in enumerate([*damages, "ALTER PUBLICATION {} SET (publish = 'insert')"]):
        db.sql(f"DELETE FROM t; INSERT INTO t VALUES ({key + 2}, 0)")
        db.admin(damage.format(*db.slots()))
        error = db.sync(code=1)
        assert "EXPIRED" in error
        cli.run(*error.partition("`tidegate ")[2].partition("`")[0].split())
        db.sync()
        db.assert_mirrored("t")


def test_the_slot_waits_for_a_failing_table_and_passes_idle_time(db, cli, eventually):
    db.sql(f"{TABLE}; CREATE TABLE u (id int PRIMARY KEY); CREATE SCHEMA other; CREATE TABLE other.busy (n int)")
    rule = "expectations: [{name: small, expect: v < 9, on_violation: fail}]"
    db.pipeline(f"[{{match: public.*, name: 'shop.{{table}}'}}, {{match: t, name: shop.t, {rule}}}]")
    db.sync()

    def is_confirmed(lsn):
        slots = f"pg_replication_slots WHERE database = '{db.name}'"
        return db.admin(f"SELECT confirmed_flush_lsn >= '{lsn}' FROM {slots}") == "t"

    failing = db.sql("INSERT INTO t VALUES (2, 9); INSERT INTO u VALUES (1); SELECT pg_current_wal_lsn()")
    assert "EXPECTATION_FAILED" in db.sync(code=1)
    db.assert_mirrored("u")
    assert not is_confirmed(failing)
    db.pipeline("[{match: public.*, name: 'shop.{table}', expectations: []}]")
    with db.running() as diagnostics:
        idle = db.sql("INSERT INTO other.busy VALUES (1); SELECT pg_current_wal_lsn()")
        eventually(lambda: diagnostics() and is_confirmed(idle))
    db.assert_mirrored("t", "u")
    assert db.recopies() == {}


def test_verify_finds_and_repairs_what_differs(db, cli):
    db.sql(f"{TABLE}, (2, 2), (3, 3); CREATE TABLE log (n int); INSERT INTO log VALUES (1), (1)")
    db.sync()
    cli.run(
        "sql", "UPDATE shop.t SET v = 0 WHERE id = 1; DELETE FROM shop.t WHERE id = 2; INSERT INTO shop.t VALUES (9, 9)"
    )
    db.sql("UPDATE t SET v = 4 WHERE id = 3; DELETE FROM log WHERE ctid = '(0,1)'")
    log, t = cli.json("pipeline", "verify", "shop", code=1)
    assert [(own["kind"], own["key"]["id"]) for own in t["differences"]] == [
        ("different", 1),
        ("missing", 2),
        ("extra", 9),
    ]
    assert (t["equal"], log["equal"], log["extra"]) == (1, 1, 0)
    cli.run("pipeline", "verify", "shop", "--repair")
    db.assert_mirrored("t", "log")


def test_a_node_runs_the_mirror(db, serve, free_port, eventually):
    db.sql(TABLE)
    http = f"127.0.0.1:{free_port()}"
    db.cli = node = serve("--http", http)
    node.env["PG_URL"] = db.url
    assert "cannot be sent to a cluster" in node.fails("mirror", db.url, code=2)
    node.run("mirror", "env:PG_URL", "--name", "shop")
    eventually(lambda: db.differences("t") == [])
    node.run("pipeline", "recopy", "shop", "--table", "shop.t")
    db.sql("UPDATE t SET v = 2")
    eventually(lambda: db.differences("t") == [])
    # The rows can be equal before the copy has ended, and a table is skipped until then.
    eventually(lambda: node.json("pipeline", "verify", "shop")[0]["equal"] == 1)
    with urllib.request.urlopen(f"http://{http}/metrics") as response:
        assert b'tidegate_pipeline_retained_wal_bytes{pipeline="shop"}' in response.read()
    node.run("pipeline", "drop", "shop")
    assert db.slots() == []


def test_tls_verifies_the_server(tmp_path, cli):
    def certificate(name):
        subject = [
            "-subj",
            "/CN=db",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.crt",
        ]
        command = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-sha384", *subject]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)

    certificate("own")
    certificate("other")
    server = Server(tmp_path, ssl="on", ssl_cert_file="'../own.crt'", ssl_key_file="'../own.key'")
    try:
        server.sql(f"CREATE ROLE me LOGIN SUPERUSER PASSWORD 'p'; {TABLE}")
        url = server.url("postgres", "me:p")
        cli.run("mirror", f"{url}?sslmode=verify-full&sslrootcert=own.crt&channel_binding=require", "--once")
        assert cli.rows("postgres.t") == [{"id": 1, "v": 1}]
        by_name = url.replace("127.0.0.1", "localhost")
        cli.run("mirror", f"{by_name}?sslmode=verify-ca&sslrootcert=own.crt", "--once")
        for wrong in [f"{url}?sslrootcert=other.crt", f"{by_name}?sslmode=verify-full&sslrootcert=own.crt"]:
            assert "failed to verify the server" in cli.fails("mirror", wrong, "--once")
    finally:
        server.close()


def test_workers_divide_a_copy(db, start_cluster, eventually):
    db.sql("CREATE TABLE t (id uuid PRIMARY KEY, v int)")
    db.sql("INSERT INTO t SELECT md5(n::text)::uuid, n FROM generate_series(1, 110000) n")
    # A session reports its inserts late. If that follows ANALYZE, they count twice, and one range covers the table.
    eventually(lambda: db.sql("SELECT pg_stat_get_live_tuples('t'::regclass)") == "110000")
    db.sql("ANALYZE t")
    db.assert_workers_divide_a_copy(start_cluster, eventually)
