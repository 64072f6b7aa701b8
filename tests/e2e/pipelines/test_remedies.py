"""Provokes every cause of a stop, follows the printed remedy, and provokes the cause again."""

import itertools
import json
import subprocess
import sys

import pytest
from remedy_causes import IN_PROCESS, ROWS, DmsReload, DroppedPartition
from remedy_sites import AppliedSite, DeltaSite, KafkaSite, LandedSite, MirrorSite

NUMBERS = itertools.count()


def cases(rows):
    for row in rows:
        for site in row.sites:
            marks = [pytest.mark.core] if row.is_cheap and site == row.sites[0] else []
            yield pytest.param(row, site, id=f"{row.name}-{row.__name__}-{site}", marks=marks)


@pytest.fixture(scope="module")
def postgres(repo, tmp_path_factory):
    sys.path.append(str(repo / "tests/e2e/postgres"))
    from postgres_server import Server

    server = Server(tmp_path_factory.mktemp("postgres"), autovacuum="off")
    yield server
    server.close()


@pytest.fixture
def site(request, cli, site_name):
    fixture = request.getfixturevalue
    match site_name:
        case "applied":
            return AppliedSite(cli)
        case "node":
            return AppliedSite(fixture("serve")())
        case "landed":
            return LandedSite(cli)
        case "delta":
            return DeltaSite(cli)
        case "kafka":
            site = KafkaSite(cli, fixture("kafka"))
            site.registry = fixture("registry")
            return site
        case "mirror":
            server = fixture("postgres")
            from postgres_server import Database

            return MirrorSite(cli, Database(server, f"db{next(NUMBERS)}", cli))


@pytest.fixture(scope="module")
def reference(binary):
    return json.loads(subprocess.check_output([binary, "reference"]))


def stop_of(site):
    """Checks that an attempt stops only this table, and that every place shows the same stop."""
    done = site.attempt()
    assert done.returncode == 1, done.stderr
    assert site.is_other_current()

    stops = site.stops()
    if not stops and not site.pipeline_name:
        # Only a stop that can be accepted is recorded for a submitted batch.
        assert "table acknowledge" not in done.stderr
        return {"hint": done.stderr.partition("hint: ")[2]}
    [stop] = stops
    assert stop["message"] in done.stderr and stop["hint"] in done.stderr
    if stop["remedy"]:
        assert f"`{stop['remedy']['command']}`" in stop["hint"]
    if site.pipeline_name:
        line = site.pipeline_status()
        assert stop["message"] in line["error"] and line.get("remedy") == stop["remedy"]
    return stop


def assert_continues(cause):
    cause.site.commit()
    cause.is_equal()
    assert cause.site.is_other_current()
    assert cause.site.stops() == []


@pytest.mark.core
def test_every_cause_has_a_row(reference, repo):
    codes = {warning["name"] for warning in reference["warnings"] if warning["stops_table"]}
    halts = {variant["const"] for variant in reference["halts"]["oneOf"]}
    assert (codes | halts) - {row.name for row in ROWS} == set(IN_PROCESS)
    tests = (repo / "crates/source-kafka/src/log/tests/mod.rs").read_text()
    assert all(f"async fn {name}()" in tests for names in IN_PROCESS.values() for name in names)


@pytest.mark.parametrize(("row", "site_name"), list(cases(ROWS)))
def test_the_remedy_gives_the_rows_of_the_source(row, site):
    cause = row(site)
    cause.start()
    cause.provoke()
    cause.follow(stop_of(site))
    assert_continues(cause)

    if cause.recur or cause.is_cured:
        cause.provoke()
        if not cause.is_cured:
            cause.follow(stop_of(site))
        assert_continues(cause)


ACCEPTABLE = [row for row in ROWS if row.name.isupper() and row.name not in {"EXPIRED", "SOURCE_RESET"}]


@pytest.mark.parametrize(("row", "site_name"), list(cases(ACCEPTABLE)))
def test_an_acceptance_covers_one_event_or_one_subject(row, site, reference):
    cause = row(site)
    cause.start()
    cause.provoke()
    stop = stop_of(site)
    assert stop["remedy"]["code"] == row.name
    site.run(stop["remedy"]["command"])

    accepted = {"action": "retry", "accepted": row.name}
    assert [(shown["message"], shown["remedy"]) for shown in site.stops()] == [(stop["message"], accepted)]
    assert not site.pipeline_name or site.pipeline_status()["remedy"] == accepted
    site.commit()
    described = site.cli.json("table", "describe", site.table)
    assert described["stops"] == [] and row.name in [warning["code"] for warning in described["warnings"]]
    if not cause.recur:
        return

    # Removing the warning must accept nothing further.
    site.run(stop["remedy"]["command"])
    cause.recur()
    [code] = [warning for warning in reference["warnings"] if warning["name"] == row.name]
    if code["stays_accepted"]:
        site.commit()
        if not cause.spread():
            return
    assert stop_of(site)["remedy"]["code"] == row.name


@pytest.mark.core
@pytest.mark.parametrize("site_name", ["applied"])
def test_a_resync_before_the_dropped_partition_does_not_end_its_stop(site):
    cause = DroppedPartition(site)
    cause.start()
    watermark = json.dumps(site.cli.json("table", "describe", "t")["watermark"])
    cause.provoke()
    stop_of(site)
    dump = [{"id": key, "v": value} for key, value in cause.source.items()]
    site.cli.apply("t", dump, "--snapshot-position", watermark)
    cause.follow(stop_of(site))
    assert_continues(cause)


@pytest.mark.core
@pytest.mark.parametrize("site_name", ["applied"])
def test_only_always_accepts_an_event_in_advance(site):
    cause = DroppedPartition(site)
    cause.start()
    assert "nothing was accepted" in site.run("tidegate table acknowledge t --code ROWS_REMAIN").stderr
    cause.provoke()
    site.run(stop_of(site)["remedy"]["command"] + " --always")
    for _ in range(2):
        site.commit()
        cause.provoke()


@pytest.mark.parametrize("site_name", ["landed"])
@pytest.mark.parametrize("row", [pytest.param(DroppedPartition, marks=pytest.mark.core), DmsReload])
@pytest.mark.parametrize("is_accepted", [False, True])
def test_an_event_that_arrives_before_the_retry_stops_the_table_again(row, site, is_accepted):
    cause = row(site)
    cause.start()
    cause.provoke()
    stop = stop_of(site)
    if is_accepted:
        site.run(stop["remedy"]["command"])
    else:
        cause.follow(stop)
    cause.provoke()
    cause.follow(stop_of(site))
    assert_continues(cause)


@pytest.mark.parametrize("site_name", ["landed"])
@pytest.mark.parametrize("row", [DroppedPartition, DmsReload])
def test_a_restore_that_undoes_a_resync_brings_the_stop_back(row, site):
    cause = row(site)
    cause.start()
    cause.provoke()
    stop = stop_of(site)
    before = site.cli.json("table", "describe", "t")["version"]
    cause.follow(stop)
    site.cli.run("restore", "t", "--version", before)
    cause.follow(stop_of(site))
    assert_continues(cause)


@pytest.mark.core
@pytest.mark.parametrize("site_name", ["landed"])
def test_only_a_resync_from_the_new_load_ends_its_stop(site):
    cause = DmsReload(site)
    cause.start()
    old = site.cli.write("old/LOAD00000001.csv", site.file.read_text())
    cause.provoke()
    # A load starts before it sends its first row, so the right position can be this early too.
    position = json.dumps({"commit_time": "2026-05-01T08:19:00Z"})
    stop_of(site)
    site.cli.apply("t", old, "--snapshot-position", position)
    stop_of(site)
    site.cli.apply("t", site.file, "--snapshot-position", position.replace("19:00", "19:30"))
    assert_continues(cause)


@pytest.mark.parametrize("site_name", ["landed"])
def test_a_resync_ends_the_stop_of_an_event_without_a_position_but_not_the_next(site):
    cause = DroppedPartition(site)
    cause.spec = cause.spec | {"sequence_by": "id"}
    cause.start()
    for is_last in False, True:
        cause.provoke()
        assert "a --snapshot-position after this change" in stop_of(site)["hint"]
        dump = [{"id": key, "v": value} for key, value in cause.source.items()]
        site.cli.apply("t", dump, "--snapshot-position", cause.position)
        if is_last:
            assert_continues(cause)
    assert "SOURCE_DDL" in [warning["code"] for warning in site.cli.json("table", "describe", "t")["warnings"]]
