"""Entries in Unity Catalog and an Iceberg REST catalog, against a mock. The full tier has the real servers."""

import json
import re
import shutil
import subprocess
import threading
from pathlib import Path
from urllib.parse import parse_qs

import pytest
from open_tables_rig import alter, assert_same, check, delta_rows, events, load, spec
from pyiceberg.table import StaticTable
from werkzeug import Request, Response
from werkzeug.serving import make_server

UNITY, REST = "/api/2.1/unity-catalog", "/v1/lake-prefix/namespaces"
UNITY_TABLE, REST_TABLE = f"{UNITY}/tables/main.shop.orders", f"{REST}/shop/tables/orders"
SPEC = spec("shop.orders", unity_catalog="main", iceberg_catalog="lake", deleted_file_retention="0s")
NAME = SPEC["name"]
SEPARATE = SPEC | {"unity_catalog": None}
SHARED = SEPARATE | {"iceberg_location": "."}


class Mock:
    """`entries` are the responses to GET. `faults` are statuses for the next requests."""

    def __init__(self):
        self.entries, self.faults, self.tokens, self.overwrites = {}, [], ["static"], True
        # With a base location, registration follows the rules of Polaris.
        self.base_location = None
        self.is_responding = threading.Event()
        self.is_responding.set()

    def respond(self, request):
        path, body = request.path, request.get_json(silent=True)
        self.is_responding.wait()
        if self.faults:
            return self.faults.pop(0), {}
        if path == "/v1/oauth/tokens":
            form = parse_qs(request.get_data(as_text=True))
            assert (form["grant_type"], form["client_id"]) == (["client_credentials"], ["me"])
            self.tokens.append(f"issued-{len(self.tokens)}")
            return (200, {"access_token": self.tokens[-1]}) if form["client_secret"] == ["a&b"] else (401, {})
        if request.headers.get("Authorization") not in (f"Bearer {self.tokens[0]}", f"Bearer {self.tokens[-1]}"):
            return 401, {}
        if path == "/v1/config":
            return 200, {"overrides": {"prefix": f"{request.args['warehouse']}-prefix"}}
        if request.method == "DELETE":
            assert path == UNITY_TABLE or request.args["purgeRequested"] == "false"
            return 204, self.entries.pop(path)
        if request.method == "GET":
            return (200, self.entries[path]) if path in self.entries else (404, {})
        name = {f"{UNITY}/schemas": f"{UNITY}/schemas/main.shop", REST: f"{REST}/shop"}
        name = (name | {f"{UNITY}/tables": UNITY_TABLE, f"{REST}/shop/register": REST_TABLE}).get(path)
        if name is None or (name in self.entries and not (body.get("overwrite") and self.overwrites)):
            return 409 if name else 404, {}
        if name == REST_TABLE and self.base_location:
            file = body["metadata-location"]
            location = StaticTable.from_metadata(file).location()
            if not all(url.startswith(f"{self.base_location}/shop/") for url in (file, location)):
                return 403, {"error": {"message": f"Invalid locations '[{file}]' for identifier 'shop.orders'"}}
            if not file.startswith(f"{location}/"):
                return 400, {"error": {"message": "the metadata file is outside the table's location"}}
        self.entries[name] = body
        return 200, body

    def purge(self):
        """Deletes the entry, its manifests and its whole location."""
        table = StaticTable.from_metadata(self.entries.pop(REST_TABLE)["metadata-location"])
        for manifest in table.current_snapshot().manifests(table.io):
            table.io.delete(manifest.manifest_path)
        shutil.rmtree(table.location().removeprefix("file://"))

    def rows(self):
        return StaticTable.from_metadata(self.entries[REST_TABLE]["metadata-location"]).scan().to_arrow()

    def columns(self):
        return [(column["name"], column["type_text"]) for column in self.entries[UNITY_TABLE]["columns"]]


@pytest.fixture
def mock(cli):
    state = Mock()

    @Request.application
    def application(request):
        status, body = state.respond(request)
        return Response(json.dumps(body), status, {"Location": request.url})

    server = make_server("127.0.0.1", 0, application)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    settings = {"UNITY_TOKEN": "env:TOKEN", "ICEBERG_CLIENT_ID": "me", "ICEBERG_CLIENT_SECRET": "env:SECRET"}
    settings |= {f"{kind}_URL": f"http://127.0.0.1:{server.port}" for kind in ("UNITY", "ICEBERG")}
    cli.env |= {f"TIDEGATE_CATALOGS_{name}": value for name, value in settings.items()}
    cli.env |= {"TOKEN": "static", "SECRET": "a&b"}
    yield state
    state.is_responding.set()
    server.shutdown()


def errors(cli):
    return {own["kind"]: own["error"] for own in cli.json("table", "describe", NAME)["catalogs"] if own["lag_versions"]}


@pytest.mark.core
def test_entries_follow_their_table_through_throttling_and_an_outage(cli, mock, free_port):
    cli.create(SPEC)
    mock.faults = [429, 503]
    load(cli, NAME)
    registered = delta_rows(cli, NAME)
    assert_same(registered, mock.rows())
    assert mock.columns() == [("id", "bigint"), ("seq", "bigint"), ("op", "string"), ("note", "string")]
    assert errors(cli) == {}

    down = {"TIDEGATE_CATALOGS_ICEBERG_URL": f"http://127.0.0.1:{free_port()}"}
    cli.apply(NAME, events(range(40), 4), env=down)
    cli.run("optimize", NAME, "--full", env=down)
    cli.run("vacuum", NAME, env=down)
    assert list(errors(cli)) == ["iceberg"] and "no response" in errors(cli)["iceberg"]
    assert_same(registered, mock.rows())
    cli.run("vacuum", NAME)
    assert_same(delta_rows(cli, NAME), mock.rows())

    alter(cli, SPEC | {"iceberg_catalog": None, "iceberg": False})
    assert REST_TABLE not in mock.entries and UNITY_TABLE in mock.entries
    cli.run("table", "drop", NAME, "--yes")
    assert UNITY_TABLE not in mock.entries


def test_an_entry_is_created_again_only_on_request(cli, mock):
    cli.create(SPEC)
    mock.overwrites, before = False, dict(mock.entries)
    cli.apply(NAME, events([1], 1, price=1))
    assert mock.entries == before and sorted(errors(cli)) == ["iceberg", "unity"]
    assert ".recreate" in errors(cli)["unity"]
    cli.run("vacuum", NAME, env={f"TIDEGATE_CATALOGS_{kind}_RECREATE": "true" for kind in ("UNITY", "ICEBERG")})
    assert errors(cli) == {} and mock.columns()[-1] == ("price", "bigint")
    assert_same(delta_rows(cli, NAME), mock.rows())


def test_the_entries_of_other_tables_are_left_alone(cli, mock):
    mock.entries = {REST_TABLE: {"metadata-location": "s3://other/metadata/v1.metadata.json"}}
    mock.entries[UNITY_TABLE] = {"storage_location": "s3://other", "properties": {"tidegate.unityCatalog": "true"}}
    before = dict(mock.entries)
    cli.create(SPEC)
    cli.apply(NAME, events([1], 1))
    assert [error.count("belongs to another table") for error in errors(cli).values()] == [2, 2]
    cli.run("table", "drop", NAME, "--yes")
    assert mock.entries == before


def test_a_node_renews_a_rejected_token(mock, node, eventually):
    server = node()
    server.create(SPEC | {"iceberg_interval": "1ms"})
    eventually(lambda: REST_TABLE in mock.entries)
    mock.tokens.append("revoking the last one")
    server.apply(NAME, events([1], 1))
    eventually(lambda: errors(server) == {})
    assert_same(delta_rows(server, NAME), mock.rows())


def test_a_missing_or_unsafe_server_is_reported(cli):
    cli.create(spec(NAME, iceberg=False, unity_catalog="main"))
    assert "TIDEGATE_CATALOGS_UNITY_URL" in errors(cli)["unity"]
    unsafe = {"TIDEGATE_CATALOGS_UNITY_URL": "http://catalog.invalid", "TIDEGATE_CATALOGS_UNITY_TOKEN": "env:UNSET"}
    cli.run("vacuum", NAME, env=unsafe)
    assert "credentials require an https:// URL" in errors(cli)["unity"]


def test_the_mirror_command_takes_catalogs(cli):
    command = ["mirror", "postgres://me@127.0.0.1/shop", "--print", "--catalog", "unity:main", "--catalog"]
    printed = cli.run(*command, "glue:lake").stdout
    assert 'defaults: {glue_database: "lake", iceberg: true, unity_catalog: "main"}' in printed
    assert 'iceberg_location: "_iceberg"' in cli.run(*command, "glue:lake", "--iceberg-location", "_iceberg").stdout
    assert "expected unity:CATALOG" in cli.fails(*command, "polaris", code=2)


def test_a_redirect_is_not_followed(cli, mock):
    mock.faults = [307]
    cli.create(SPEC | {"unity_catalog": None})
    assert "307" in errors(cli)["iceberg"] and mock.tokens == ["static"]


@pytest.mark.parametrize("gives_up", [False, True])
def test_an_entry_keeps_its_version_until_it_is_deleted(cli, mock, gives_up):
    cli.create(SPEC | {"unity_catalog": None})
    load(cli, NAME)
    registered, mock.faults = delta_rows(cli, NAME), [403] * 100
    warning = alter(cli, SPEC | {"unity_catalog": None, "iceberg_catalog": None}).stderr
    cli.run("optimize", NAME, "--full")
    assert cli.json("vacuum", NAME)["oldest_version"] == 3
    assert_same(registered, mock.rows())
    if gives_up:
        Path(re.search(r"delete the file (?:file://)?(\S+json)", warning)[1]).unlink()
    mock.faults = []
    assert (cli.json("vacuum", NAME)["oldest_version"], REST_TABLE in mock.entries) == (5, gives_up)


def warning_codes(cli):
    return [warning["code"] for warning in cli.json("table", "describe", NAME)["warnings"]]


def test_purging_a_separate_location_leaves_the_table_intact(mock, any_cli, eventually):
    cli = any_cli
    cli.create(SEPARATE | {"iceberg_interval": "1ms", "maintenance": "manual"})
    load(cli, NAME)
    eventually(lambda: errors(cli) == {})
    assert warning_codes(cli) == []
    assert_same(delta_rows(cli, NAME), mock.rows())
    mock.purge()
    cli.run("verify", NAME)
    cli.apply(NAME, events([100], 9))
    eventually(lambda: errors(cli) == {})
    assert_same(delta_rows(cli, NAME), mock.rows())
    check(cli, NAME)


def test_an_entry_moves_to_a_separate_location_whose_files_expire(cli, mock):
    cli.create(spec(NAME, iceberg=False))
    load(cli, NAME)
    assert "SHARED_ICEBERG_LOCATION" in alter(cli, SHARED).stderr
    assert "SHARED_ICEBERG_LOCATION" in warning_codes(cli)
    lake = Path(cli.location(NAME)).parent

    def copies(directory):
        return set((lake / directory).rglob("*.json"))

    alter(cli, SEPARATE)
    assert "SHARED_ICEBERG_LOCATION" not in warning_codes(cli) and copies("_iceberg")
    alter(cli, SEPARATE | {"iceberg_location": "other"})
    cli.run("vacuum", NAME)
    before = copies("other")
    assert before and not copies("_iceberg")
    old_metadata = min(before).read_bytes()
    cli.run("erase", NAME, "--where", "id = 1")
    assert not before & copies("other") and errors(cli) == {}
    assert_same(delta_rows(cli, NAME), mock.rows())
    min(before).write_bytes(old_metadata)
    assert "other/shop/orders" in cli.fails("verify", NAME, "--erased", code=None)
    cli.run("table", "drop", NAME, "--yes")
    assert not copies("other") and REST_TABLE not in mock.entries


def test_an_entry_of_an_earlier_release_stays_if_its_warning_was_acknowledged(cli, mock):
    cli.create(SHARED)
    load(cli, NAME)
    table = Path(cli.location(NAME))
    [record] = [path for path in (table / "_tidegate").rglob("*.json") if "is_chosen" in path.read_text()]
    # Earlier releases shared the location without being asked.
    record.write_text(json.dumps(json.loads(record.read_text()) | {"is_chosen": False}))
    alter(cli, SEPARATE)
    cli.apply(NAME, events([100], 9))
    assert "/_iceberg/" not in mock.entries[REST_TABLE]["metadata-location"]
    alter(cli, SEPARATE | {"iceberg_location": "_iceberg"})
    assert "/_iceberg/" in mock.entries[REST_TABLE]["metadata-location"]


def test_a_separate_location_is_in_the_lake_and_has_no_table(cli):
    cli.create(spec("inner", location="taken/shop/orders/inner"))
    for location in ["../outside", NAME, "taken"]:
        text = json.dumps(SEPARATE | {"iceberg_location": location})
        assert "error[INVALID_LOCATION]" in cli.fails("table", "create", "-f", "-", stdin=text, code=None)


def test_no_table_is_created_inside_a_separate_location(cli, mock):
    cli.create(SEPARATE)
    text = json.dumps(spec("inner", location="_iceberg/shop/orders/inner"))
    assert "error[INVALID_LOCATION]" in cli.fails("table", "create", "-f", "-", stdin=text, code=None)
    cli.create(spec("inner", location="other/shop/orders/inner"))


def test_no_table_is_adopted_inside_a_separate_location(cli, mock):
    cli.create(spec("inner", location="_iceberg/shop/orders/inner"))
    inside = Path(cli.location("inner"))
    cli.run("table", "drop", "inner", "--keep-files", "--yes")
    cli.create(SEPARATE)
    assert "would delete it" in cli.fails("table", "adopt", str(inside), code=None)
    cli.run("table", "adopt", str(inside.rename(inside.parents[3] / "inner")))


def test_the_location_rules_of_polaris_accept_a_separate_location(cli, mock):
    cli.create(spec(NAME))
    mock.base_location = f"file://{Path(cli.location(NAME)).resolve().parent}/_iceberg"
    alter(cli, SHARED)
    assert "polaris.config.allow.unstructured.table.location" in errors(cli)["iceberg"]
    alter(cli, SEPARATE)
    cli.apply(NAME, events([1], 1))
    assert_same(delta_rows(cli, NAME), mock.rows())


def test_an_entry_that_is_left_behind_gets_a_safe_command(cli, mock):
    cli.create(SHARED)
    assert warning_codes(cli) == ["SHARED_ICEBERG_LOCATION"]
    mock.faults = [403] * 10
    assert "shop/tables/orders?purgeRequested=false" in cli.run("table", "drop", NAME, "--yes").stderr


def test_an_entry_that_may_have_tags_is_not_created_again(cli, mock):
    cli.env["TIDEGATE_CATALOGS_UNITY_RECREATE"] = "true"
    cli.create(SPEC | {"iceberg_catalog": None})
    mock.entries[UNITY_TABLE]["metastore_id"] = "metastore"
    cli.apply(NAME, events([1], 1, price=1))
    assert "reading its tags failed" in errors(cli)["unity"]
    entities = ["tables/main.shop.orders", *(f"columns/main.shop.orders.{name}" for name, _ in mock.columns())]
    untagged = {f"{UNITY}/entity-tag-assignments/{entity}/tags": {} for entity in entities}
    for path in [min(untagged), max(untagged)]:
        mock.entries |= untagged | {path: {"tag_assignments": [{"tag_key": "pii"}]}}
        cli.run("vacuum", NAME)
        assert "masks or tags" in errors(cli)["unity"] and len(mock.columns()) == 4
    mock.entries |= untagged
    cli.run("vacuum", NAME)
    assert errors(cli) == {} and len(mock.columns()) == 5


def pipeline_file(cli):
    source = {"path": "landing", "settle": "0s"}
    return cli.write("p.yaml", json.dumps({"name": "p", "source": source, "tables": [SEPARATE]}))


@pytest.mark.parametrize("options", [[], ["--once"]])
def test_no_batch_of_a_pipeline_waits_for_a_catalog(cli, mock, eventually, options):
    mock.is_responding.clear()
    cli.write("landing/orders/1.jsonl", events([1], 1))
    command = [cli.binary, "pipeline", "run", "-f", pipeline_file(cli), *options]
    with subprocess.Popen(command, cwd=cli.cwd, env=cli.env, stderr=subprocess.PIPE) as process:
        try:
            eventually(lambda: "n1-1" in cli.run("read", NAME, code=None).stdout)
            table = Path(cli.location(NAME))
            # A batch that had waited would be later than the record of the timeout.
            committed = (table / f"_delta_log/{1:020}.json").stat().st_mtime
            assert all(file.stat().st_mtime > committed for file in table.rglob("failure.json"))
        finally:
            process.kill()


def test_the_status_of_a_pipeline_shows_an_entry_that_lags(cli, mock):
    def status_error(key):
        cli.write(f"landing/orders/{key}.jsonl", events([key], 1))
        cli.run("pipeline", "run", "-f", pipeline_file(cli), "--once")
        return cli.json("pipeline", "status", "p")["tables"][0]["error"]

    mock.overwrites = False
    assert status_error(1) is None
    assert "catalogs.iceberg.recreate" in status_error(2)
    cli.env["TIDEGATE_CATALOGS_ICEBERG_RECREATE"] = "true"
    assert status_error(3) is None
    assert_same(delta_rows(cli, NAME), mock.rows())
