"""Grants, passwords and TLS."""

import subprocess

from mysql_server import PASSWORD

TABLE = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)"


def test_the_hint_of_the_preflight_grants_what_is_missing(db):
    db.sql(f"CREATE TABLE t (v int); REVOKE ALL, GRANT OPTION FROM {db.name}; GRANT INSERT ON t TO {db.name}")
    error = db.cli.fails("pipeline", "validate", "-f", db.pipeline(), code=2)
    db.sql(error.partition("run as an administrator: ")[2])
    db.sync()
    db.assert_mirrored("t")


def test_a_password_works_without_tls_and_is_never_stored_or_shown(db):
    db.sql(f"{TABLE}; FLUSH PRIVILEGES")
    shown = db.cli.run("mirror", f"{db.url}?ssl-mode=DISABLED", "--name", "shop", "--once").stderr
    db.assert_mirrored("t")
    shown += db.cli.run("mirror", db.url, "--print").stdout
    denied = db.cli.fails("mirror", db.url.replace("open", "wrong"), "--once")
    assert "PERMISSION_DENIED" in denied
    stored = b"".join(path.read_bytes() for path in db.cli.cwd.rglob("*") if path.is_file())
    assert PASSWORD.split()[1] not in shown + denied + stored.decode("latin1")


def test_tls_verifies_the_server(db, tmp_path):
    db.sql(f"{TABLE}; ALTER USER {db.name} REQUIRE SSL")
    other = ["-nodes", "-subj", "/CN=other", "-keyout", tmp_path / "other.key", "-out", tmp_path / "other.pem"]
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", *other], check=True, capture_output=True)

    def mirror(parameters, code):
        return db.cli.run("mirror", f"{db.url}?{parameters}", "--name", "shop", "--once", code=code).stderr

    own = f"ssl-ca={db.server.data}/ca.pem"
    assert "PERMISSION_DENIED" in mirror("ssl-mode=DISABLED", 1)
    assert "failed to verify" in mirror(f"ssl-mode=VERIFY_CA&ssl-ca={tmp_path}/other.pem", 1)
    # The certificate that the server generated names no host.
    assert "failed to verify" in mirror(f"ssl-mode=VERIFY_IDENTITY&{own}", 1)
    mirror(f"ssl-mode=VERIFY_CA&{own}", 0)
    db.assert_mirrored("t")


def test_mariadb_is_rejected(cli):
    assert "MariaDB cannot be mirrored" in cli.fails("mirror", "mariadb://me@127.0.0.1/shop", code=None)
