"""Names that mean something to a shell, to SQL or to a terminal, and the checks that the databases share."""

import os
import random
import re
import subprocess

from support.sample_seed import SEED

# A backslash never precedes a newline, where the mysql client would drop it from the names that a test creates.
QUOTES = ["'", '"', "`", "\\n", "\\'", "''", "$$"]
SYNTAX = ["$(touch ran)", "`touch ran`", "${x}", "{a,b}", "; ", "--", "/*", "#", "!", "*", "=", "%", "é"]
CONTROLS = ["\n", "\r\n", "\nhint: ", "\t", "\x1b[2J", "\x07", "\x7f", "\x9b"]


def awkward_names(count, pieces=QUOTES + SYNTAX + CONTROLS):
    """Distinct names that together have every piece. From five names on, each fits PostgreSQL's 63 bytes.

    Each ends with a letter, because MySQL rejects a name that ends with white space.
    """
    shuffled = random.Random(SEED).sample(pieces, len(pieces))
    return [f"n{n}" + "".join(shuffled[n::count]) + "z" for n in range(count)]


def assert_printable(text):
    assert not re.search(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]", text), repr(text)


def suggested(text, start):
    """The first command in a message that starts with these words."""
    found = re.search(f"`({re.escape(start)}[^`]*)`", text)
    assert found, text
    return found[1]


def run_in_shell(cli, command, shell="sh"):
    assert_printable(command)
    script = f'tidegate() {{ "$BINARY" "$@"; }}\n{command}'
    env = cli.env | {"BINARY": os.fspath(cli.binary)}
    done = subprocess.run([shell, "-c", script], cwd=cli.cwd, env=env, capture_output=True)
    assert done.returncode == 0, (command, done.stderr)
    assert not (cli.cwd / "ran").exists(), command


def setup_script(printed):
    """As the manual says, everything after the hint's line."""
    assert_printable(printed)
    return re.split(r"(?m)^hint:.*\n", printed, maxsplit=1)[1]


def assert_commands_continue_halted_sources(db, quoted):
    """Each source of a merged table halts, and the shell runs its command."""
    names = awkward_names(5)
    for name in names:
        db.sql(f"CREATE TABLE {quoted(name)} (id int PRIMARY KEY); INSERT INTO {quoted(name)} VALUES (1)")
    db.pipeline(f"[{{match: '{db.pattern[:-1]}n*', name: shop.t, on_truncate: fail}}]")
    db.sync()
    for name in names:
        db.sql(f"TRUNCATE {quoted(name)}; INSERT INTO {quoted(name)} VALUES (2)")
    db.sync(code=1)
    states = db.cli.json("pipeline", "status", "shop")["source_tables"]
    commands = {suggested(own["remedy"], "tidegate pipeline recopy") for own in states if own["state"] == "failed"}
    assert len(commands) == len(names), states
    for command in commands:
        run_in_shell(db.cli, command)
    db.sync()
    assert db.cli.rows("shop.t") == [{"_source_table": db.pattern[:-1] + name, "id": 2} for name in names]
