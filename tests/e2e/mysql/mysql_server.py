"""A real MySQL server, and the comparison of its tables with their mirrors."""

import collections
import contextlib
import datetime
import decimal
import fcntl
import os
import shutil
import subprocess
import time
from pathlib import Path

from support.mirror import Mirror
from support.ports import reserve_port

ROOT = Path(__file__).resolve().parents[3]
PASSWORD = "open sesame"
SETTINGS = {
    "mysqlx": "OFF",
    "performance_schema": "OFF",
    "innodb_buffer_pool_size": "32M",
    "innodb_redo_log_capacity": "32M",
    "innodb_doublewrite": "OFF",
    "innodb_use_native_aio": "OFF",
    "innodb_flush_method": "nosync",
    "sync_binlog": "0",
    "skip_name_resolve": "ON",
    "gtid_mode": "ON",
    "enforce_gtid_consistency": "ON",
    "binlog_row_metadata": "FULL",
}
# What a server has unless someone changes it.
DEFAULTS = {"gtid_mode": "OFF", "enforce_gtid_consistency": "OFF", "binlog_row_metadata": "MINIMAL"}
MARIADB = {"log_bin": "binlog", "binlog_format": "ROW", "log_bin_compress": "ON", "log_bin_compress_min_len": 10}
MARIADB |= {"character_set_server": "utf8mb4", "skip_name_resolve": "ON", "feedback": "OFF"}


def program(name):
    """`mysqld` or `mysql`: from `TIDEGATE_TEST_MYSQL`, or else from conda-forge. The machine's own may be MariaDB."""
    if chosen := os.environ.get("TIDEGATE_TEST_MYSQL"):
        return Path(chosen) / name
    prefix = Path(os.environ["TIDEGATE_TEST_TOOLS"]) / "conda-mysql-8.4"
    install = Path(__file__).parents[2] / "conda/install"
    subprocess.run([install, prefix, "mysql-server=8.4", "mysql-client=8.4"], check=True)
    return prefix / "bin" / name


class Server:
    """`root` connects without a password. Servers with the same `template` path are initialized only once."""

    def __init__(self, directory, template=None, **settings):
        self.data, self.process, self.client = directory / "mysqldata", None, program("mysql")
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("MYSQL")}
        self.port = reserve_port()
        self.is_mariadb = program("mariadb-install-db").exists() if "TIDEGATE_TEST_MYSQL" in os.environ else False
        self.settings = SETTINGS | (DEFAULTS if "TIDEGATE_TEST_MYSQL_DEFAULTS" in os.environ else {}) | settings
        if self.is_mariadb:
            self.settings = MARIADB | {name: value for name, value in settings.items() if name not in DEFAULTS}
        self.settings |= {"bind_address": "127.0.0.1", "port": self.port, "socket": "mysql.sock", "datadir": self.data}
        # At startup, MariaDB deletes the temporary tables that it finds, including those of other servers.
        self.env["TMPDIR"] = str(directory)
        if template:
            self.copy_template(template)
        else:
            self.initialize()
        self.start()
        self.version = tuple(map(int, self.sql("SELECT @@version").split(".")[:2]))

    def initialize(self):
        setup = self.data.parent / "setup.sql"
        setup.write_text("CREATE USER root@'%';\nGRANT ALL ON *.* TO root@'%' WITH GRANT OPTION;\n")
        initialize = [*self.command(), "--initialize-insecure", f"--init-file={setup}"]
        if self.is_mariadb:
            initialize = [program("mariadb-install-db"), "--no-defaults", f"--datadir={self.data}", "--skip-test-db"]
            initialize += [f"--basedir={self.client.parents[1]}", "--skip-name-resolve"]
            initialize += ["--auth-root-authentication-method=normal"]
        done = subprocess.run(initialize, env=self.env, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    def copy_template(self, template):
        """Initializing takes three times as long as starting, so the first server leaves a copy for the others."""
        with template.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if template.exists():
                shutil.copytree(template, self.data)
            else:
                self.initialize()
                # Without auto.cnf, each copy generates its own server UUID.
                shutil.copytree(self.data, template, ignore=shutil.ignore_patterns("auto.cnf"))

    @property
    def has_gtids(self):
        return self.settings.get("gtid_mode") == "ON"

    @property
    def compression(self):
        """Makes a session compress its transactions. MariaDB compresses all events here."""
        return "DO 0" if self.is_mariadb else "SET binlog_transaction_compression = ON"

    @property
    def status(self):
        """The statement that shows the end of the binlog."""
        return "SHOW MASTER STATUS" if self.is_mariadb or self.version < (8, 2) else "SHOW BINARY LOG STATUS"

    def command(self):
        options = [f"--{name}={value}" for name, value in self.settings.items()]
        return [program("mysqld"), "--no-defaults", *options, *(["--user=root"] if os.geteuid() == 0 else [])]

    def start(self):
        log = self.data.parent / "mysql.log"
        with log.open("a") as output:
            self.process = subprocess.Popen(self.command(), env=self.env, stderr=output)
        while subprocess.run(self.session("-e", "DO 0"), env=self.env, capture_output=True).returncode:
            assert self.process.poll() is None, log.read_text()
            time.sleep(0.1)

    def stop(self, crash=True):
        self.process.kill() if crash else self.process.terminate()
        self.process.wait()

    def close(self):
        self.stop()
        shutil.rmtree(self.data)

    def session(self, *args):
        options = ["--no-defaults", "--default-character-set=utf8mb4", "--max-allowed-packet=1G"]
        options.append("--skip-ssl" if self.is_mariadb else "--ssl-mode=DISABLED")
        return [self.client, *options, "-BNnc", "-h127.0.0.1", f"-P{self.port}", "-uroot", *args]

    def url(self, database, user="root"):
        return f"mysql://{user}@127.0.0.1:{self.port}/{database}"

    def sql(self, text, *args):
        done = subprocess.run(self.session(*args), env=self.env, input=text.encode(), capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode().rstrip("\n")


def moment(parse):
    def parsed(text):
        # Zero and invalid dates become NULL.
        with contextlib.suppress(ValueError):
            return parse(text.decode())

    return parsed


def reading(kind, stored_type):
    """For a column type: an expression of the column, and the function that makes a Python value of its bytes."""
    name = kind.split("(")[0].split()[0]
    if kind == "bit(1)" or name in {"tinyint", "smallint", "mediumint", "int", "bigint", "year"}:
        return "{} + 0", int
    if name == "decimal":
        is_wide = int(kind.split("(")[1].split(",")[0]) > 38
        is_text = is_wide and stored_type == "string"
        return "{} + 0", bytes.decode if is_text else lambda text: decimal.Decimal(text.decode())
    if name in {"float", "double"}:
        return "CAST({} AS DOUBLE)", float
    if name == "date":
        return "{}", moment(datetime.date.fromisoformat)
    if name in {"datetime", "timestamp"}:
        zone = "+00:00" if name == "timestamp" else ""
        return "{}", moment(lambda text: datetime.datetime.fromisoformat(text + zone))
    if name.endswith(("char", "text")) or name in {"enum", "set", "json", "time", "uuid", "inet4", "inet6"}:
        return "CONVERT({} USING utf8mb4)", bytes.decode
    return "{}", bytes


class Database(Mirror):
    """A database, an account with the least grants, and the mirror in the namespace `shop`."""

    source = "{mysql: {url: 'env:MYSQL_URL'}}"

    def __init__(self, server, name, cli):
        self.server, self.name, self.cli, self.pattern = server, name, cli, f"{name}.*"
        server.sql(
            f"CREATE DATABASE {name}; CREATE USER {name} IDENTIFIED BY '{PASSWORD}';"
            f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {name};"
            f"GRANT SELECT, LOCK TABLES ON {name}.* TO {name}"
        )
        self.url = server.url(name, f"{name}:{PASSWORD.replace(' ', '%20')}")
        cli.env["MYSQL_URL"] = self.url

    def sql(self, text, *args):
        return self.server.sql(f"SET time_zone = '+00:00';\n{text}", *args, self.name)

    @contextlib.contextmanager
    def transaction(self, text):
        """Keeps a transaction open, and commits it at the end."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(self.server.session(self.name), env=self.server.env, **pipes) as client:
            client.stdin.write(f"BEGIN; {text}; SELECT 'open';\n".encode())
            client.stdin.flush()
            assert client.stdout.readline() == b"open\n"
            yield
            client.communicate(b"COMMIT;")

    def columns(self, table):
        return [line.split("\t")[0] for line in self.sql(f"SHOW COLUMNS FROM {table}").split("\n")]

    def differences(self, table, query=None):
        """Describes the rows that only one side has."""
        mirror = self.read(table, query)
        if isinstance(mirror, str):
            return [mirror]
        columns = dict(line.split("\t")[:2] for line in self.sql(f"SHOW COLUMNS FROM {table}").split("\n"))
        if sorted(columns) != sorted(name for name in mirror.column_names if name != "_row_id"):
            return [f"expected the columns {list(columns)}, found {mirror.column_names}"]
        readings = {name: reading(kind, str(mirror.schema.field(name).type)) for name, kind in columns.items()}
        cells = ", ".join(f"hex(CAST({own.format(f'`{name}`')} AS BINARY))" for name, (own, _) in readings.items())
        lines = [line.split("\t")[1:] for line in self.sql(f"SELECT 0, {cells} FROM {table}").splitlines()]
        expected = collections.Counter(
            tuple(
                None if c == "NULL" else parse(bytes.fromhex(c))
                for c, (_, parse) in zip(line, readings.values(), strict=True)
            )
            for line in lines
        )
        found = collections.Counter(zip(*(mirror[name].to_pylist() for name in columns), strict=True))
        missing, extra = list(expected - found), list(found - expected)
        for row, other in [(row, other) for row in missing[:5] for other in extra[:50] if row[0] == other[0]][:1]:
            return [
                f"{n}: expected {a!r:.300}, found {b!r:.300}"
                for n, a, b in zip(columns, row, other, strict=True)
                if a != b
            ]
        return [f"missing {row!r:.300}" for row in missing[:5]] + [f"extra {row!r:.300}" for row in extra[:5]]
