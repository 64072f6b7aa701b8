"""A real PostgreSQL server, and the comparison of its tables with their mirrors."""

import base64
import contextlib
import hashlib
import hmac
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from support.mirror import Mirror
from support.ports import reserve_port

ROOT = Path(__file__).resolve().parents[3]
PASSWORD = "open sesame"
SETTINGS = {
    "listen_addresses": "'127.0.0.1'",
    "unix_socket_directories": "''",
    "wal_level": "logical",
    "fsync": "off",
    "shared_buffers": "16MB",
    "max_replication_slots": "40",
    "max_slot_wal_keep_size": "'50GB'",
    "wal_writer_delay": "20ms",
}


def programs():
    """The directory with PostgreSQL's programs: the machine's own, or else conda-forge's."""
    if chosen := os.environ.get("TIDEGATE_TEST_POSTGRES"):
        return Path(chosen)
    installed = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    if recent := [path for path in installed if float(path.parent.name) >= 15]:
        return max(recent)
    found = subprocess.check_output([ROOT / "tests/full/conda-tool", "initdb", "postgresql=15"], text=True)
    return (Path(found.strip()) / "initdb").resolve().parent


def cheap_secret(password):
    """A SCRAM secret with 2 iterations. With the usual 4,096, logins take 40% of an unoptimized mirror's CPU time."""
    salt = b"tidegate"
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 2)
    client, server = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    parts = (base64.b64encode(part).decode() for part in (salt, hashlib.sha256(client).digest(), server))
    return "SCRAM-SHA-256$2:{}${}:{}".format(*parts)


class Server:
    """`postgres` connects without a password, and every other role with SCRAM."""

    def __init__(self, directory, primary=None, bin=None, **settings):
        self.bin, self.data, self.process = bin or programs(), directory / "pgdata", None
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        self.port = reserve_port()
        if primary:
            self.run("pg_basebackup", "-D", self.data, "-d", primary.url("postgres"), "-R", "-N", "-c", "fast")
        else:
            self.run("initdb", "-D", self.data, "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync")
        self.version = int((self.data / "PG_VERSION").read_text())
        rules = "host all,replication postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        (self.data / "pg_hba.conf").write_text(rules)
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(
                f"{name} = {value}\n" for name, value in (SETTINGS | settings | {"port": self.port}).items()
            )
        self.start()

    def command(self, program, *args):
        # PostgreSQL rejects root. In a user namespace root has another id, and still reaches its own files.
        as_user = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []
        return [*as_user, str(self.bin / program), *map(str, args)]

    def run(self, program, *args, stdin=""):
        done = subprocess.run(self.command(program, *args), env=self.env, input=stdin.encode(), capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode().strip()

    def start(self):
        log = self.data.parent / "postgres.log"
        with log.open("a") as output:
            self.process = subprocess.Popen(self.command("postgres", "-D", self.data), env=self.env, stderr=output)
        while subprocess.run(self.command("pg_isready", "-q", "-d", self.url("postgres")), env=self.env).returncode:
            assert self.process.poll() is None, log.read_text()
            time.sleep(0.05)

    def stop(self, crash=True):
        self.process.send_signal(signal.SIGQUIT if crash else signal.SIGINT)
        self.process.wait()

    def close(self):
        self.stop()
        shutil.rmtree(self.data)

    def url(self, database, user="postgres"):
        return f"postgres://{user}@127.0.0.1:{self.port}/{database}"

    def sql(self, text, database="postgres"):
        return self.run("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", self.url(database), stdin=text)


def literal(value):
    """A value of a Delta table in PostgreSQL's input syntax."""
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    if isinstance(value, list):
        escaped = [None if item is None else literal(item).replace("\\", "\\\\").replace('"', '\\"') for item in value]
        return "{" + ",".join("NULL" if item is None else f'"{item}"' for item in escaped) + "}"
    return str(value)


def by_value(column, stored_type):
    """A decimal keeps a number's value, but not its trailing zeros."""
    if str(stored_type).startswith("decimal"):
        return f"trim_scale({column})"
    if "decimal" in str(stored_type):
        return f"{column} IS NULL, ARRAY(SELECT trim_scale(element) FROM unnest({column}) element)"
    return column


class Database(Mirror):
    """A database whose owner is not a superuser, and its mirror in the namespace `shop`."""

    source, pattern = "{postgres: {url: 'env:PG_URL'}}", "public.*"

    def __init__(self, server, name, cli):
        self.server, self.name, self.cli = server, name, cli
        role = f"CREATE ROLE {name} LOGIN REPLICATION PASSWORD '{cheap_secret(PASSWORD)}'"
        server.sql(f"{role}; CREATE DATABASE {name} OWNER {name}")
        self.url = server.url(name, f"{name}:{PASSWORD.replace(' ', '%20')}")
        cli.env["PG_URL"] = self.url

    def admin(self, text):
        return self.server.sql(text, self.name)

    def sql(self, text):
        return self.admin(f"SET ROLE {self.name}; {text}")

    @contextlib.contextmanager
    def transaction(self, text):
        """Keeps a transaction open, and commits it at the end."""
        command = self.server.command("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", self.server.url(self.name))
        with subprocess.Popen(command, env=self.server.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:
            psql.stdin.write(f"BEGIN; {text}; SELECT 'open';\n".encode())
            psql.stdin.flush()
            assert psql.stdout.readline() == b"open\n"
            yield
            psql.communicate(b"COMMIT;")

    def columns(self, table):
        columns = f"SELECT attname FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0"
        return self.admin(f"{columns} AND NOT attisdropped").splitlines()

    def differences(self, table, query=None):
        """Loads the mirror into the database, and returns the start of each row that only one side has."""
        mirror = self.read(table, query)
        if isinstance(mirror, str):
            return [mirror]
        names = [name for name in mirror.column_names if name != "_row_id"]
        expected = self.columns(table)
        if sorted(names) != sorted(expected):
            return [f"expected the columns {expected}, found {names}"]
        cells = [
            ["" if v is None else '"' + literal(v).replace('"', '""') + '"' for v in mirror[n].to_pylist()]
            for n in names
        ]
        rows = "".join(",".join(row) + "\n" for row in zip(*cells, strict=True))
        listed = ", ".join(f'"{name}"' for name in names)
        values = ", ".join(by_value(f'"{name}"', mirror.schema.field(name).type) for name in expected)
        source, copy = (f"SELECT ROW({values})::text FROM {rows_of}" for rows_of in (table, "loaded"))
        return self.admin(
            f"CREATE TEMP TABLE loaded AS TABLE {table} WITH NO DATA;\n"
            f"COPY loaded ({listed}) FROM STDIN (FORMAT csv);\n{rows}\\.\n"
            f"SELECT 'missing ' || left(r, 300) FROM ({source} EXCEPT ALL {copy}) d(r) UNION ALL "
            f"SELECT 'extra ' || left(r, 300) FROM ({copy} EXCEPT ALL {source}) d(r) LIMIT 10"
        ).splitlines()

    def slots(self):
        return self.admin("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()").split()
