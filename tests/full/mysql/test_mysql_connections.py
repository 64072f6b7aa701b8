"""Tidegate connects where the `mysql` client does. It ends a query that it abandons."""

import signal
import subprocess

import pytest
from mysql_server import Server
from support.database_certificates import make_certificates

# By the server's certificate: the account, the client's options, and whether it connects.
CASES = {
    None: [
        ("me", "get-server-public-key=0", False),
        ("me", "ssl-mode=DISABLED get-server-public-key=0", False),
        ("me", "get-server-public-key=1", True),
        ("me", "server-public-key-path=mysqldata/public_key.pem", True),
        ("me", "get-server-public-key=1 ssl-ca=ca.crt", False),
        ("me", "get-server-public-key=1 ssl-mode=REQUIRED", False),
        ("sha256", "", True),
    ],
    "named": [
        ("me", "", True),
        ("sha256", "", True),
        ("encrypted", "ssl-mode=DISABLED get-server-public-key=1", False),
        ("encrypted", "ssl-ca=ca.crt", True),
        ("me", "ssl-ca=other.crt", False),
        ("me", "ssl-ca=ca.crt ssl-crl=revoked.crl", False),
        ("me", "ssl-ca=ca.crt ssl-mode=VERIFY_IDENTITY", False),
        ("me", "tls-version=TLSv1.3", False),
        ("certified", "", False),
        ("certified", "ssl-cert=client.crt ssl-key=client.key", True),
    ],
    "p521": [("me", "ssl-ca=ca.crt ssl-mode=VERIFY_IDENTITY", True)],
    "plain": [("me", "ssl-ca=ca.crt ssl-mode=VERIFY_CA", True)],
}
ACCOUNTS = """
    CREATE DATABASE shop; CREATE TABLE shop.t (id int PRIMARY KEY);
    CREATE USER me IDENTIFIED BY 'p', sha256 IDENTIFIED WITH sha256_password BY 'p';
    CREATE USER encrypted IDENTIFIED BY 'p' REQUIRE SSL; CREATE USER certified IDENTIFIED BY 'p' REQUIRE X509;
    GRANT SELECT ON shop.* TO me, sha256, encrypted, certified;
"""
POLLED = "name: p\nsource: {mysql: {url: 'env:URL'}}\ntables: [{match: shop.t, name: t, poll: {}}]\n"


def test_the_same_options_give_the_same_connection_as_in_mysql(cli, mysql):
    if mysql.is_mariadb:
        pytest.skip("the options are those of MySQL's client")
    make_certificates(cli.cwd)
    server, file, wrong = Server(cli.cwd, tls_version=""), cli.write("p.yaml", POLLED), []
    try:
        server.sql(ACCOUNTS)
        for certificate, cases in CASES.items():
            if certificate:
                files = {"ssl_ca": "ca.crt", "ssl_cert": f"{certificate}.crt", "ssl_key": f"{certificate}.key"}
                server.settings |= {name: cli.cwd / own for name, own in files.items()} | {"tls_version": "TLSv1.2"}
                server.stop(crash=False)
                server.start()
            for user, text, expected in cases:
                options = text.split()
                env = server.env | {"MYSQL_PWD": "p", "URL": f"{server.url('shop', user)}?{'&'.join(options)}"}
                native = [server.client, "--no-defaults", "-h127.0.0.1", f"-P{server.port}", f"-u{user}", "-eDO 0"]
                for command in (
                    [*native, *(f"--{own}" for own in options)],
                    [cli.binary, "pipeline", "validate", "-f", file],
                ):
                    # The server caches a password that it has checked.
                    server.sql("FLUSH PRIVILEGES")
                    done = subprocess.run(command, cwd=cli.cwd, env=env, capture_output=True, text=True)
                    wrong += [(command[0], user, text, done.stderr)] * ((done.returncode == 0) != expected)
        assert not wrong, "\n".join(map(str, wrong))
    finally:
        server.close()


def test_a_run_that_is_stopped_ends_its_query(db, cli, eventually):
    db.sql("CREATE VIEW slow AS SELECT 1 AS id, benchmark(100000000000, crc32(rand())) AS v")
    file = db.pipeline(f"[{{match: {db.name}.slow, name: slow, keys: [id], poll: {{}}}}]")
    running = f"SELECT count(*) FROM information_schema.processlist WHERE user = '{db.name}' AND info LIKE '%slow`%'"
    with subprocess.Popen([cli.binary, "pipeline", "run", "-f", file], cwd=cli.cwd, env=cli.env) as process:
        eventually(lambda: db.sql(f"{running} AND time > 1") == "1")
        process.send_signal(signal.SIGINT)
    eventually(lambda: db.sql(running) == "0", 10)


def test_the_retention_of_rds_is_checked(db):
    db.sql(f"""
        CREATE TABLE t (id int PRIMARY KEY);
        CREATE TABLE mysql.rds_configuration (name varchar(100), value varchar(100));
        INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL);
        GRANT SELECT ON mysql.rds_configuration TO {db.name};
    """)
    assert "CALL mysql.rds_set_configuration('binlog retention hours', 168)" in db.sync()
    db.sql("DROP TABLE mysql.rds_configuration")
