"""Definitions changed by other writers, and every way out of quarantine (docs/runbooks.md)."""

import json
import shutil

import pytest
from recovery_support import Log, delete, hinted, spec, up, values


@pytest.fixture
def log(cli):
    cli.create(spec(change_data_feed=True))
    cli.apply("t", [up(1, 1, "a"), up(2, 1, "b")])
    return Log(cli)


def quarantine(cli, code):
    """Runs into a quarantine and returns the commands of its hint."""
    events = cli.write("next.jsonl", [up(9, 9, "next")])
    first, second = (cli.run("apply", "t", events, code=None).stderr for _ in range(2))
    assert f"error[{code}]" in first and "error[QUARANTINED]" in second
    assert hinted(first) == hinted(second)
    return hinted(first)


def continues(cli, expected):
    cli.apply("t", "next.jsonl")
    assert values(cli) == expected | {9: "next"}
    cli.run("verify", "t", "--index")


def test_comments_and_properties_survive(cli, log):
    metadata, protocol = log.definition()
    properties = {"owner": "finance", "delta.logRetentionDuration": "90 days", "delta.dataSkippingStatsColumns": "id,v"}
    schema = json.loads(metadata["schemaString"])
    schema["fields"][0]["metadata"]["comment"] = "the key"
    metadata |= {"description": "orders", "schemaString": json.dumps(schema)}
    metadata["configuration"] |= properties
    log.commit("SET TBLPROPERTIES", {"metaData": metadata}, {"protocol": protocol})

    cli.apply("t", [up(1, 2, "c")])
    assert (log.latest("metaData"), log.latest("protocol")) == (metadata, protocol)

    wider = spec(change_data_feed=True, deleted_file_retention="9d")
    wider["schema"].append({"name": "extra", "type": "long"})
    cli.run("table", "alter", "t", "-f", "-", stdin=json.dumps(wider))
    after = log.latest("metaData")
    assert after["description"] == "orders"
    assert after["configuration"].items() >= properties.items()
    assert after["configuration"]["delta.deletedFileRetentionDuration"] == "interval 9 days"
    assert "the key" in after["schemaString"] and "extra" in after["schemaString"]


@pytest.mark.parametrize("parameters", [{"version": 1}, {"version": None, "timestamp": "2026-01-01"}])
@pytest.mark.core
def test_another_engines_restore_rewinds_hidden_state(cli, log, parameters):
    undone = cli.write("undone.jsonl", [up(1, 50, "x"), delete(2, 50)])
    cli.apply("t", undone)
    metadata, protocol = log.definition(1)
    files = [{"remove": file} for file in log.files()] + [{"add": file} for file in log.files(1)]
    log.commit("RESTORE", {"metaData": metadata}, {"protocol": protocol}, *files, **parameters)
    if parameters["version"]:
        cli.apply("t", [up(1, 2, "A"), up(2, 2, "B")])
        assert values(cli) == {1: "A", 2: "B"}
    cli.apply("t", undone)
    assert values(cli) == {1: "x"}
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("change", ["column", "constraint", "append only", "feature", "domain", "duplicate"])
def test_restore_undoes_an_incompatible_commit(cli, log, change):
    metadata, protocol = log.definition()
    actions = [{"metaData": metadata}, {"protocol": protocol}]
    match change:
        case "column":
            metadata["schemaString"] = metadata["schemaString"].replace('"v"', '"w"')
        case "constraint":
            metadata["configuration"]["delta.constraints.positive"] = "id > 0"
        case "append only":
            metadata["configuration"]["delta.appendOnly"] = "true"
        case "feature":
            protocol["writerFeatures"].append("rowTracking")
        case "domain":
            actions = [{"domainMetadata": {"domain": "tidegate.spec", "configuration": "", "removed": True}}]
        case "duplicate":
            file = log.files()[0]
            shutil.copy(log.root / file["path"], log.root / "part-0.parquet")
            actions = [{"add": file | {"path": "part-0.parquet"}}]
    log.commit("WRITE", *actions)
    [restore] = quarantine(cli, "FOREIGN_DUPLICATE" if change == "duplicate" else "FOREIGN_REWRITE")
    assert "INVALID_VERSION" in cli.run("restore", "t", "--version", 2, code=None).stderr
    cli.run(*restore)
    continues(cli, {1: "a", 2: "b"})


@pytest.mark.parametrize("code", ["LOG_BEHIND_RAFT", "CORRUPT"])
@pytest.mark.parametrize("has_backup", [True, False])
def test_a_lost_commit_is_put_back_or_given_up(cli, log, code, has_backup):
    cli.apply("t", [up(1, 2, "c")])
    backup = log.path(2).rename(cli.cwd / "commit")
    if code == "CORRUPT":
        log.commit("OTHER")
    release, drop, adopt = quarantine(cli, code)
    if has_backup:
        backup.replace(log.path(2))
    for command in [release] if has_backup else [drop, adopt]:
        cli.run(*command)
    continues(cli, {1: "c" if has_backup else "a", 2: "b"})


def test_a_table_is_taken_back_from_another_deployment(cli, log):
    other = ["--local", "other", "--lake", log.root.parent]
    cli.run("table", "adopt", "t", *other)
    cli.apply("t", [up(1, 2, "c")], *other)
    for command in quarantine(cli, "FOREIGN_REWRITE"):
        cli.run(*command)
    continues(cli, {1: "c", 2: "b"})


@pytest.mark.parametrize("is_undone", [True, False])
def test_an_unreadable_table_is_repaired_or_reloaded(cli, log, is_undone):
    protocol = log.latest("protocol")
    log.commit("UPGRADE", {"protocol": protocol | {"readerFeatures": ["deletionVectors", "unknown"]}})
    release, drop = quarantine(cli, "FOREIGN_REWRITE")
    if is_undone:
        log.commit("DROP FEATURE", {"protocol": protocol})
        cli.run(*release)
    else:
        cli.run(*drop, "--yes")
        cli.create(spec())
        cli.apply("t", "batch-1.jsonl")
    continues(cli, {1: "a", 2: "b"})
