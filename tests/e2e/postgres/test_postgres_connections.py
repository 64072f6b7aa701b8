"""Tidegate connects where `psql` does, and with TLS where that does. Logins are read for each connection."""

import datetime
import shlex
import shutil
import socket
import ssl
import subprocess
import threading
from unittest import mock
from urllib.parse import parse_qs, urlsplit

import botocore.session
import pytest
from postgres_server import Server
from support.database_certificates import make_certificates

RULES = """
host all,replication postgres 127.0.0.1/32 trust
hostnossl all unencrypted 127.0.0.1/32 scram-sha-256
hostssl all encrypted 127.0.0.1/32 scram-sha-256
hostssl all certified 127.0.0.1/32 cert
host all clear 127.0.0.1/32 password
host all trusted 127.0.0.1/32 trust
host all me 127.0.0.1/32 scram-sha-256
local all me scram-sha-256
"""
ME, ROOT = "me:p@localhost:{port}/postgres", "sslrootcert=ca.crt"
# By the server's certificate: a URL without its scheme, variables, and the result. From `# 16`, older clients lack it.
CASES = {
    None: [
        (ME, "", "plain"),
        (ME, "PGSSLMODE=require", "refused"),
        (ME, "PGREQUIRESSL=1", "refused"),
        (ME, "PGSERVICEFILE=services PGSERVICE=secure", "refused"),
        (ME, "PGCHANNELBINDING=require", "refused"),
        (ME, "PGGSSENCMODE=require", "refused"),
        (f"{ME}?sslmode=prefer&keepalives=1&keepalives_idle=5", "PGSSLMODE=require", "plain"),
        ("me@localhost:{port}/postgres", "PGPASSFILE=passwords", "plain"),
        ("me@localhost:{port}/postgres", "PGPASSFILE=services", "refused"),
        ("", "PGHOST=localhost PGPORT={port} PGUSER=me PGPASSWORD=p PGDATABASE=postgres", "plain"),
        ("me:p@/postgres?host={sockets}&port={port}&sslmode=require", "", "plain"),
        ("me:p@localhost:{closed},localhost:{port}/postgres?target_session_attrs=primary", "", "plain"),
        (f"{ME}?target_session_attrs=standby", "", "refused"),
        (f"{ME}?sslmod=require", "", "refused"),
        ("clear:p@localhost:{port}/postgres", "", "plain"),
        ("clear:p@localhost:{port}/postgres", "PGREQUIREAUTH=scram-sha-256 # 16", "refused"),
        ("trusted@localhost:{port}/postgres?require_auth=!none", "# 16", "refused"),
        (f"{ME}?require_auth=!password,!md5", "# 16", "plain"),
    ],
    "named": [
        (ME, "", "tls"),
        (f"{ME}?sslmode=allow", "", "plain"),
        ("encrypted:p@localhost:{port}/postgres?sslmode=allow", "", "tls"),
        ("unencrypted:p@localhost:{port}/postgres", "", "plain"),
        ("unencrypted:p@localhost:{port}/postgres?sslmode=require", "", "refused"),
        (ME, "PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt PGCHANNELBINDING=require", "tls"),
        (ME, "PGSSLMODE=verify-full PGSSLROOTCERT=other.crt", "refused"),
        (ME, "PGSSLMODE=verify-ca PGSSLROOTCERT=missing.crt", "refused"),
        (f"{ME}?sslmode=require", "HOME={directory}/home # 15", "refused"),
        (f"{ME}?sslrootcert=system&sslmode=require", "# 16", "refused"),
        (f"{ME}?sslrootcert=system", "SSL_CERT_FILE=ca.crt # 16", "tls"),
        (f"{ME}?sslmode=verify-ca&{ROOT}&sslcrl=revoked.crl", "", "refused"),
        (f"{ME}?sslmode=require&ssl_min_protocol_version=TLSv1.3", "", "refused"),
        (f"me:p@127.0.0.1:{{port}}/postgres?sslmode=verify-full&{ROOT}", "", "refused"),
        (f"me:p@127.0.0.1:{{port}}/postgres?sslmode=verify-ca&{ROOT}", "", "tls"),
        ("certified@localhost:{port}/postgres", "", "refused"),
        ("certified@localhost:{port}/postgres", "PGSSLCERT=client.crt PGSSLKEY=client.key", "tls"),
        (
            "certified@localhost:{port}/postgres?sslpassword=phrase",
            "PGSSLCERT=client.crt PGSSLKEY=encrypted.key",
            "tls",
        ),
    ],
    "elsewhere": [
        (f"{ME}?sslmode=verify-full&{ROOT}", "", "refused"),
        (f"me:p@db.example:{{port}}/postgres?hostaddr=127.0.0.1&sslmode=verify-full&{ROOT}", "", "tls"),
    ],
    "plain": [(f"{ME}?sslmode=verify-full&{ROOT}&channel_binding=require", "", "tls")],
    "p521": [(f"me:p@127.0.0.1:{{port}}/postgres?sslmode=verify-full&{ROOT}", "# 15", "tls")],
}
POLLED = "name: p\nsource: {postgres: {url: 'env:URL'}}\ntables: [{match: public.t, name: t, poll: {}}]\n"


def test_the_same_url_and_environment_give_the_same_connection_as_in_psql(cli, free_port, tmp_path_factory):
    directory, sockets = cli.cwd, tmp_path_factory.mktemp("s")
    make_certificates(directory)
    (directory / "home/.postgresql").mkdir(parents=True)
    shutil.copy(directory / "other.crt", directory / "home/.postgresql/root.crt")
    cli.write("services", "[other]\nsslmode=disable\n[secure]\nsslmode=require\n")
    cli.write("passwords", "*:1:*:me:wrong\nlocalhost:*:postgres:me:\\p\n")
    (directory / "passwords").chmod(0o600)
    settings = {"ssl_ca_file": "'../ca.crt'", "ssl_max_protocol_version": "'TLSv1.2'"}
    server = Server(directory, log_connections="on", unix_socket_directories=f"'{sockets}'", **settings)
    places = {"port": server.port, "closed": free_port(), "sockets": sockets, "directory": directory}
    log, file = directory / "postgres.log", cli.write("p.yaml", POLLED)

    def result(command, variables):
        known = len(log.read_text())
        env = server.env | {"HOME": str(directory)} | variables
        done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
        if done.returncode:
            return "refused", done.stderr
        return "tls" if "SSL enabled" in log.read_text()[known:] else "plain", ""

    try:
        roles = ["me", "clear", "trusted", "certified", "encrypted", "unencrypted"]
        server.sql("".join(f"CREATE ROLE {role} LOGIN PASSWORD 'p';" for role in roles))
        server.sql("CREATE TABLE t (id int PRIMARY KEY); GRANT SELECT ON t TO public")
        (server.data / "pg_hba.conf").write_text(RULES)
        wrong = []
        for certificate, cases in CASES.items():
            if certificate:
                files = f"ssl_cert_file = '../{certificate}.crt'\nssl_key_file = '../{certificate}.key'"
                curve = "secp521r1" if certificate == "p521" else "prime256v1"
                (server.data / "postgresql.auto.conf").write_text(f"ssl = on\nssl_ecdh_curve = {curve}\n{files}\n")
            server.stop(crash=False)
            server.start()
            for url, text, expected in cases:
                url = f"postgres://{url.format(**places)}"
                variables = dict(pair.split("=") for pair in shlex.split(text.format(**places), comments=True))
                results = {
                    "tidegate": result([cli.binary, "pipeline", "validate", "-f", file], variables | {"URL": url})
                }
                if server.version >= int(text.partition("# ")[2] or 0):
                    results["psql"] = result([server.bin / "psql", "-Xw", url, "-c", "SELECT 1"], variables)
                wrong += [(client, url, text, found) for client, found in results.items() if found[0] != expected]
        assert not wrong, "\n".join(map(str, wrong))
    finally:
        server.close()


def test_a_rotated_password_is_used_for_the_next_copy(db, cli, eventually):
    db.sql("CREATE TABLE a (id int PRIMARY KEY)")
    db.source = f"{{postgres: {{url: '{db.server.url(db.name, db.name)}', password: 'file:password'}}}}"
    cli.write("password", "open sesame")
    db.pipeline()
    with db.running() as diagnostics:
        eventually(lambda: "shop.a: copied" in diagnostics())
        db.admin(f"ALTER ROLE {db.name} PASSWORD 'rotated'")
        cli.write("password", "rotated")
        db.sql("CREATE TABLE b AS SELECT 1 AS id")
        eventually(lambda: not db.differences("b"))


def test_the_query_of_a_killed_run_ends(db, eventually):
    db.sql("CREATE VIEW slow AS SELECT 1 AS id, count(*) FROM pg_sleep(600)")
    db.pipeline("[{match: public.slow, name: slow, keys: [id], poll: {}}]")
    sleeping = f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{db.name}' AND wait_event = 'PgSleep'"
    with db.running():
        eventually(lambda: db.admin(sleeping) == "1")
    eventually(lambda: db.admin(sleeping) == "0")


@pytest.mark.core
def test_an_iam_token_is_the_one_that_botocore_signs(cli):
    make_certificates(cli.cwd)
    context, received = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(cli.cwd / "named.crt", cli.cwd / "named.key")

    def ask_for_the_password(listener):
        plain, _ = listener.accept()
        plain.recv(8)
        plain.sendall(b"S")
        with context.wrap_socket(plain, server_side=True) as secure:
            secure.recv(4096)
            secure.sendall(b"R\0\0\0\x08\0\0\0\x03")
            received.append(secure.recv(4096)[5:-1].decode())

    keys = {"aws_access_key_id": "id", "aws_secret_access_key": "secret/key", "aws_session_token": "a+b/c="}
    cli.env |= {name.upper(): value for name, value in keys.items()}
    host = "shop.abc.eu-west-1.rds.amazonaws.com"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port, thread = listener.getsockname()[1], threading.Thread(target=ask_for_the_password, args=[listener])
        thread.start()
        cli.env["URL"] = f"postgres://a%40b@{host}:{port}/shop?hostaddr=127.0.0.1&aws_iam=true"
        cli.run("pipeline", "validate", "-f", cli.write("p.yaml", POLLED), code=None)
        thread.join()

    def parts(token):
        return token.partition("?")[0], parse_qs(urlsplit(f"https://{token}").query)

    signed_at = datetime.datetime.strptime(parts(received[0])[1]["X-Amz-Date"][0], "%Y%m%dT%H%M%SZ")
    client = botocore.session.get_session().create_client("rds", "eu-west-1", **keys)
    with mock.patch("botocore.auth.get_current_datetime", return_value=signed_at):
        assert parts(received[0]) == parts(client.generate_db_auth_token(host, port, "a@b"))
