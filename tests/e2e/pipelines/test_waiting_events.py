"""An event that waits in a pipeline's source during an erasure does not restore the person, but a later one does."""

import shutil

import pytest
from pipeline_events import once, pipeline

HISTORY = {"name": "people", "keys": ["id"], "sequence_by": "seq", "stored_as_scd_type": 2}
TARGETS = pytest.mark.parametrize(
    "target", [HISTORY, HISTORY | {"transform": "SELECT id, seq, name FROM source"}], ids=["direct", "transformed"]
)


def events(seq, **names):
    return [{"id": key, "seq": seq, "name": name} for key, name in names.items()]


def names(cli):
    return sorted(row["name"] for row in cli.json("read", "people"))


def assert_only_later_events_return(cli, send, run):
    send(events(1, a="ann", b="bob", c="cy"))
    run()
    send(events(2, a="ann 2", b="bob 2", c="cy 2", d="dee"))
    cli.run("erase", "people", "--key", "a", "--key", "c", "--key", "d")
    send(events(3, c="new"))
    run()
    assert names(cli) == ["bob", "bob 2", "new"]


@TARGETS
@pytest.mark.core
def test_a_waiting_file_restores_nobody(cli, target):
    file = pipeline(cli, {"path": "landing", "settle": "0s"}, [target])
    assert_only_later_events_return(
        cli, lambda rows: cli.write(f"landing/people/{rows[0]['seq']}.jsonl", rows), lambda: once(cli, file)
    )


@TARGETS
def test_a_waiting_record_restores_nobody(cli, kafka, target):
    file = pipeline(cli, kafka.source("flat"), [target])
    assert_only_later_events_return(
        cli, lambda rows: kafka.send("shop.people", [(None, row) for row in rows], 0), lambda: once(cli, file)
    )


def test_a_waiting_version_of_a_feed_restores_nobody(cli):
    cli.create({"name": "source", "keys": ["id"], "sequence_by": "seq", "change_data_feed": True})
    file = pipeline(cli, {"delta": "source"}, [{"name": "people", "stored_as_scd_type": 2}])
    assert_only_later_events_return(cli, lambda rows: cli.apply("source", rows), lambda: once(cli, file))


def test_a_repeated_erasure_covers_new_files_and_their_later_copies(cli):
    file = pipeline(cli, {"path": "landing", "settle": "0s"}, [HISTORY])
    cli.write("landing/people/1.jsonl", events(1, a="ann", b="bob"))
    once(cli, file)
    cli.run("erase", "people", "--key", "a")
    waiting = cli.write("landing/people/2.jsonl", events(2, a="ann 2"))
    cli.run("erase", "people", "--key", "a")
    once(cli, file)
    cli.apply("people", shutil.copy(waiting, cli.cwd / "copy.jsonl"))
    assert names(cli) == ["bob"]
