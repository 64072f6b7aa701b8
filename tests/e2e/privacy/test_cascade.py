"""`erase --cascade`, and flows and full refreshes after an erasure."""

import json
import os
import shlex
import subprocess
import threading
import time

import pytest
import tidegate
from erasure_rig import files_below, holders, objects_of

ANN = "zq-ann-4711"
ORDERS = "CREATE TABLE orders (id INT PRIMARY KEY, buyer BIGINT); INSERT INTO orders VALUES (1, 2), (2, 1), (3, 1);"
FLOWS = """
    CREATE OR REFRESH STREAMING TABLE arrivals AS SELECT id AS person, name FROM STREAM people;
    CREATE OR REFRESH STREAMING TABLE sales AS SELECT o.*, name FROM STREAM orders o JOIN people p ON buyer = p.id;
    CREATE OR REFRESH STREAMING TABLE history;
    CREATE FLOW f AS AUTO CDC INTO history FROM STREAM table_changes('people') KEYS (id)
        APPLY AS DELETE WHEN _change_type = 'delete' SEQUENCE BY _commit_version STORED AS SCD TYPE 2;"""
VIEWS = """
    CREATE OR REPLACE VIEW named AS SELECT name FROM people;
    CREATE OR REFRESH MATERIALIZED VIEW counts AS SELECT name, count(*) AS n FROM named GROUP BY name;
    CREATE OR REFRESH MATERIALIZED VIEW latest AS SELECT max(name) AS name FROM counts;"""
BRONZE = """
    CREATE OR REFRESH STREAMING TABLE bronze AS SELECT {} FROM STREAM read_files('landing', format => 'json');
    CREATE OR REFRESH STREAMING TABLE silver;
    CREATE FLOW f AS AUTO CDC INTO silver FROM STREAM bronze KEYS (id) SEQUENCE BY seq;"""


def load(cli, script):
    rows = f"(1, '{ANN}'), (2, 'bob'), (3, 'cy')"
    cli.run("sql", f"CREATE TABLE people (id INT PRIMARY KEY, name STRING); INSERT INTO people VALUES {rows}; {script}")


def traces(cli):
    directories = [path for path in cli.cwd.iterdir() if path.is_dir() and path.name != "landing"]
    return holders([ANN], files_below(*directories))


def names(cli, table):
    return sorted(row["name"] for row in cli.json("read", table))


def actions(receipt):
    return {step["table"]: step["action"] for step in receipt["cascade"]}


def versions(cli):
    return {table["name"]: table["version"] for table in cli.json("table", "list")}


def test_a_cascade_reaches_flows_lookups_and_views_of_views(any_cli):
    cli = any_cli
    load(cli, ORDERS + FLOWS + VIEWS)
    erase = ["erase", "people", "--where", f"name = '{ANN}'", "--cascade"]
    expected = dict.fromkeys(["arrivals", "sales", "history"], "erase") | {"counts": "refresh", "latest": "refresh"}
    cost = cli.json(*erase, "--dry-run")
    assert actions(cost) == expected
    assert {table["table"] for table in cost["downstream"]} == set(expected)
    assert names(cli, "sales") == ["bob", ANN, ANN]
    assert traces(cli)

    receipt = cli.json(*erase)
    assert (actions(receipt), receipt["not_reached"], traces(cli)) == (expected, [], [])
    cli.run("sql", f"INSERT INTO people VALUES (4, 'dee'); INSERT INTO orders VALUES (4, 4); {FLOWS} {VIEWS}")
    for table in ["arrivals", "history", "counts"]:
        assert names(cli, table) == ["bob", "cy", "dee"]
    assert (names(cli, "sales"), names(cli, "latest")) == (["bob", "dee"], ["dee"])


def test_a_mistyped_or_repeated_cascade_keeps_all_versions(cli):
    load(cli, VIEWS + "CREATE TABLE copy AS SELECT * FROM people")
    cli.run("erase", "people", "--key", 1, code=1)
    before = versions(cli)
    assert set(actions(cli.json("erase", "people", "--key", 9, "--cascade")).values()) == {"none"}
    assert (versions(cli)["counts"], len(cli.json("read", "copy"))) == (before["counts"], 3)
    cli.run("erase", "people", "--key", 1, "--cascade")
    assert traces(cli) == []
    before = versions(cli)
    cli.run("erase", "people", "--key", 1, "--cascade")
    assert versions(cli) == before


@pytest.mark.core
def test_a_cascade_follows_statements_renames_and_earlier_definitions(cli):
    load(
        cli,
        """
        CREATE TABLE merged (person INT PRIMARY KEY, name STRING);
        MERGE INTO merged USING people p ON person = id WHEN NOT MATCHED THEN INSERT (person, name) VALUES (id, p.name);
        CREATE TABLE updated AS SELECT * FROM VALUES (1, ''), (2, '') t(person, name);
        UPDATE updated SET name = (SELECT max(p.name) FROM people p WHERE p.id = person);
        CREATE TABLE filtered AS SELECT * FROM VALUES (1, 'own'), (2, 'own') t(id, name);
        DELETE FROM filtered WHERE id IN (SELECT id FROM people WHERE id > 1);
        CREATE TABLE renamed AS SELECT id AS a, id - 1 AS b, name FROM people;
        ALTER TABLE renamed RENAME COLUMN a TO c; ALTER TABLE renamed RENAME COLUMN b TO a;
        CREATE TABLE replaced AS SELECT name FROM people; CREATE OR REPLACE TABLE replaced AS SELECT 1 AS n;
        CREATE TABLE overwritten (id INT PRIMARY KEY, name STRING);
        INSERT INTO overwritten SELECT * FROM people; INSERT OVERWRITE overwritten VALUES (5, 'own');
        CREATE MATERIALIZED VIEW redefined AS SELECT name FROM people;
        CREATE OR REPLACE MATERIALIZED VIEW redefined AS SELECT 'bob' AS name""",
    )
    cli.run("erase", "people", "--key", 1, "--cascade")
    assert traces(cli) == []
    found = [names(cli, table) for table in ["merged", "updated", "filtered", "renamed", "overwritten"]]
    assert found == [["bob", "cy"], ["bob"], ["own"], ["bob", "cy"], ["own"]]


def test_a_table_without_the_key_is_named_and_fails_the_cascade(cli):
    load(
        cli,
        """
        CREATE TABLE bare AS SELECT name FROM people; CREATE MATERIALIZED VIEW above AS SELECT * FROM bare;
        CREATE TABLE mixed AS SELECT * FROM people; INSERT INTO mixed SELECT 0, name FROM people;
        CREATE TABLE pairs AS SELECT a.id, b.name FROM people a JOIN people b ON a.id = b.id + 1;
        CREATE TABLE firms AS SELECT 1 AS id, 'acme' AS name;
        CREATE TABLE parties AS SELECT * FROM people UNION ALL SELECT * FROM firms;
        CREATE TABLE stage AS SELECT * FROM people; CREATE TABLE final AS SELECT * FROM stage; DROP TABLE stage""",
    )
    done = cli.run("erase", "people", "--key", 1, "--cascade", "-o", "json", code=1)
    missed = {table["table"]: table["command"] for table in json.loads(done.stdout)["not_reached"]}
    assert set(missed) == {"bare", "above", "mixed", "pairs", "parties", "final"}
    assert "acme" in names(cli, "parties")
    assert "ERASURE_INCOMPLETE" in done.stderr
    for command in set(missed.values()):
        cli.run(*[word.replace("CONDITION", f"name = '{ANN}'") for word in shlex.split(command)[1:]])
    assert traces(cli) == []


def test_a_job_with_an_unreached_table_fails_its_caller(serve):
    node = serve()
    load(node, "CREATE TABLE bare AS SELECT name FROM people")
    with tidegate.connect(node.endpoint) as lake:
        assert lake.erase("people", [1], cascade=True, dry_run=True)["not_reached"][0]["table"] == "bare"
        with pytest.raises(tidegate.TidegateError, match="tidegate erase bare"):
            lake.start_erase("people", [1], cascade=True, job_id="j").wait()
    assert "ERASURE_INCOMPLETE" in node.fails("job", "wait", "j")
    job = node.json("job", "show", "j")
    assert (job["state"], job["result"]["rows_deleted"]) == ("failed", 1)
    done = node.run("erase", "people", "--key", 2, "--cascade", "-o", "json", code=1)
    assert json.loads(done.stdout)["not_reached"][0]["table"] == "bare"


def test_pipelines_on_one_directory_share_their_erasures(cli) -> None:
    def run(name: str, path: object) -> None:
        table = {"name": name, "keys": ["id"], "sequence_by": "seq"}
        spec = {"name": name, "source": {"path": str(path), "settle": "0s"}, "tables": [table]}
        cli.run("pipeline", "run", "-f", cli.write("p.json", json.dumps(spec)), "--once")

    cli.write("landing/people/1.jsonl", [{"id": 1, "seq": 1, "name": ANN}, {"id": 2, "seq": 1, "name": "bob"}])
    cli.write("firms/people/1.jsonl", [{"id": 1, "seq": 1, "name": "acme"}])
    run("first", "landing")
    run("second", cli.cwd / "firms/../landing")
    run("firms", "firms")
    cli.run("erase", "first", "--key", 1, "--cascade")
    run("later", "landing/people")
    assert (names(cli, "later"), names(cli, "firms"), traces(cli)) == (["bob"], ["acme"], [])


def test_a_cascade_continues_after_a_lagging_flow_has_run(cli):
    load(cli, ORDERS + FLOWS + "INSERT INTO people VALUES (4, 'dee')")
    erase = ["erase", "people", "--where", f"name = '{ANN}'", "--cascade", "--require-match"]
    assert "CONSUMER_BEHIND" in cli.fails(*erase)
    cli.run("sql", FLOWS)
    cli.run(*erase)
    assert (names(cli, "arrivals"), traces(cli)) == (["bob", "cy", "dee"], [])


@pytest.mark.slow
@pytest.mark.parametrize("table", ["people", "sales", "counts", "latest"])
def test_a_killed_cascade_is_completed_by_the_same_command(cli, table):
    load(cli, ORDERS + FLOWS + VIEWS)
    erase = ["erase", "people", "--where", f"name = '{ANN}'", "--cascade"]
    first_commit = cli.cwd / f"data/lake/{table}/_delta_log/{0:020}.json"
    with subprocess.Popen([cli.binary, *erase], cwd=cli.cwd, env=cli.env) as process:
        while first_commit.exists() and process.poll() is None:
            time.sleep(0.005)
        process.kill()
    cli.run(*erase)
    assert traces(cli) == []
    cli.run("sql", FLOWS + VIEWS)


def has_object(aws, prefix):
    return any(True for _ in aws.bucket.objects.filter(Prefix=f"root/{prefix}"))


@pytest.mark.parametrize(
    "step", ["/copy/_delta_log/", "/erasures/cascade-", ".erased/people/requests/"], ids=["table", "receipt", "cleanup"]
)
def test_the_job_of_a_cascade_succeeds_if_its_node_is_killed_after_the_first_table(aws, serve, eventually, step):
    lake = ["--lake", "s3://lake/root"]
    victim = serve(*lake)
    load(victim, "CREATE TABLE copy AS SELECT * FROM people")
    is_submitted = threading.Event()

    def kill_after_step(request, forward):
        response = forward()
        if step.startswith(".erased"):
            # The response to a bulk delete lists the keys.
            is_step = "delete" in request.args and step in response.get_data(as_text=True)
        else:
            is_step = request.method == "PUT" and step in request.path
        if is_step:
            is_submitted.wait(60)
            victim.process.kill()
        return response

    aws.intercept = kill_after_step
    erase = ["erase", "people", "--key", 1, "--cascade", "--require-match"]
    job = victim.json(*erase, "--no-wait")["job_id"]
    is_submitted.set()
    victim.process.wait(60)
    node = serve(*lake)
    with tidegate.connect(node.endpoint) as client:
        receipt = client.job(job).wait()
    assert (receipt["matched"], receipt["rows_deleted"]) == (True, 1)
    assert names(node, "people") == names(node, "copy") == ["bob", "cy"]
    # Another job does not take that receipt for its own.
    assert "nothing was erased" in node.run(*erase, code=None).stderr
    eventually(lambda: not has_object(aws, ".erased/.jobs/") and not has_object(aws, ".erased/people/requests/"))
    assert holders([ANN], objects_of(aws.bucket)) == []


def test_a_queued_job_without_a_match_keeps_the_request_of_a_failed_cascade(aws, serve):
    node = serve("--lake", "s3://lake/root")
    load(node, "CREATE TABLE bare AS SELECT name FROM people")
    are_submitted = threading.Event()

    def hold_first_job(request, forward):
        if request.method == "GET" and "/.jobs/" in request.path:
            are_submitted.wait(60)
        return forward()

    aws.intercept = hold_first_job
    erase = ["erase", "people", "--key", 1, "--cascade", "--require-match"]
    first = node.json(*erase, "--no-wait")["job_id"]
    second = node.json(*erase, "--force", "--no-wait")["job_id"]
    are_submitted.set()
    assert "ERASURE_INCOMPLETE" in node.fails("job", "wait", first)
    assert "nothing was erased" in node.run("job", "wait", second, code=None).stderr
    assert "tidegate erase bare" in node.run(*erase, code=1).stderr


@pytest.mark.parametrize("table", ["people", "copy"])
def test_a_cascade_succeeds_if_a_former_owner_has_deleted_some_earlier_commits(aws, serve, table):
    node = serve("--lake", "s3://lake/root")
    load(node, "CREATE TABLE copy AS SELECT * FROM people")
    log = f"root/{table}/_delta_log/"
    is_deleted = threading.Event()

    def delete_after_checkpoint(request, forward):
        response = forward()
        if request.method == "PUT" and request.path.endswith(f"{log}_last_checkpoint"):
            aws.bucket.Object(f"{log}{1:020}.json").delete()
            is_deleted.set()
        return response

    aws.intercept = delete_after_checkpoint
    node.run("erase", "people", "--key", 1, "--cascade")
    assert is_deleted.is_set()
    assert names(node, "people") == names(node, "copy") == ["bob", "cy"]
    assert holders([ANN], objects_of(aws.bucket)) == []


def test_a_cascade_warns_if_only_the_log_of_a_table_with_another_key_may_have_the_person(cli):
    retention = "TBLPROPERTIES (delta.deletedFileRetentionDuration = 'interval 0 hours')"
    load(cli, f"CREATE TABLE copy (id INT, name STRING PRIMARY KEY) {retention}; INSERT INTO copy SELECT * FROM people")
    cli.run("sql", "DELETE FROM copy WHERE id = 1")
    cli.run("optimize", "copy", "--full")
    cli.run("vacuum", "copy")
    receipt = cli.json("erase", "people", "--key", 1, "--cascade")
    assert "tidegate table hide copy --derived" in str(receipt["warnings"])
    cli.run("table", "hide", "copy", "--derived")
    assert traces(cli) == []


def test_a_cascade_warns_if_it_cannot_continue_an_erasure(cli):
    load(cli, "CREATE TABLE copy AS SELECT * FROM people; CREATE MATERIALIZED VIEW v AS SELECT * FROM people")
    condition = f"name = '{ANN}'"
    cli.run("erase", "people", "--where", condition, code=1)
    respelled = cli.json("erase", "people", "--where", f"({condition})", "--cascade", code=1)
    assert "derived tables keep their rows" in str(respelled["warnings"])
    cli.run("sql", "INSERT INTO people VALUES (1, 'dee')")
    continued = cli.json("erase", "people", "--where", condition, "--cascade", code=1)
    assert "belong to new records" in str(continued["warnings"])
    assert (names(cli, "people"), names(cli, "v")) == (["bob", "cy", "dee"], ["bob", "cy"])
    cli.run("erase", "copy", "--where", condition)
    assert traces(cli) == []


COPIES = "CREATE TABLE wide AS SELECT id, name AS who FROM people; CREATE TABLE narrow AS SELECT id FROM people"
IS_ANN = f"name = '{ANN}'"
RECREATE = "DROP TABLE people; CREATE TABLE people (id INT PRIMARY KEY, name STRING)"


def warned_tables(receipt, text="", code="ERASURE_INCOMPLETE"):
    messages = [warning["message"] for warning in receipt["warnings"] if warning["code"] == code]
    return {message.split(":")[0].removeprefix("table ") for message in messages if text in message}


@pytest.mark.parametrize("earlier", [["--where", f"({IS_ANN})"], ["--key", 1]], ids=["condition", "key"])
def test_a_cascade_names_the_tables_that_an_earlier_erasure_left_out(any_cli, earlier):
    cli = any_cli
    load(cli, COPIES)
    cli.run("erase", "people", *earlier, code=1)
    cli.run("sql", f"INSERT INTO people VALUES (4, '{ANN}')")
    for flags in [["--dry-run"], []]:
        receipt = cli.json("erase", "people", "--where", IS_ANN, "--cascade", *flags, "--allow-remains")
        assert warned_tables(receipt, "match the condition") == {"wide"}
        assert warned_tables(receipt, "erased in people earlier") == {"narrow"}
        assert warned_tables(receipt, "erased in people earlier", "ERASURE_UNVERIFIED") == {"wide"}
    cli.run("erase", "people", *earlier, "--cascade")
    assert traces(cli) == []
    assert warned_tables(cli.json("erase", "people", "--where", "name = 'bob'", "--cascade")) == set()


@pytest.mark.parametrize("reload", ["", "INSERT INTO narrow SELECT id FROM people"], ids=["idle", "reloaded"])
def test_a_cascade_names_the_tables_with_rows_of_a_dropped_table(cli, reload):
    load(cli, f"{COPIES}; CREATE TABLE indirect AS SELECT id FROM wide")
    cli.run("erase", "people", "--where", IS_ANN, code=1)
    cli.run("sql", f"{RECREATE}; INSERT INTO people VALUES (4, '{ANN}'); {reload}")
    cli.run("sql", "CREATE TABLE recent AS SELECT id FROM people")
    receipt = cli.json("erase", "people", "--where", IS_ANN, "--cascade", code=1)
    assert warned_tables(receipt, "match the condition") == {"wide"}
    assert warned_tables(receipt, "dropped table") == {"wide", "narrow", "indirect"}


@pytest.mark.parametrize("flags, expected", [([], {"narrow"}), (["--cascade"], set())])
def test_a_returned_key_causes_a_warning_only_if_its_erasure_had_no_cascade(cli, flags, expected):
    load(cli, COPIES)
    cli.run("erase", "people", "--where", IS_ANN, *flags, "--allow-remains")
    cli.run("sql", "INSERT INTO people VALUES (1, 'dee'); INSERT INTO narrow SELECT id FROM people WHERE id = 1")
    receipt = cli.json("erase", "people", "--where", "name = 'bob'", "--cascade", code=1 if expected else 0)
    assert warned_tables(receipt) == expected
    assert warned_tables(receipt, code="ERASURE_UNVERIFIED") == ({"wide"} if expected else set())


@pytest.mark.parametrize("condition, untested", [(IS_ANN, "narrow"), (f"{IS_ANN} OR phone = '1'", "narrow, wide")])
def test_a_cascade_names_a_table_with_a_row_whose_original_has_left_no_trace(cli, condition, untested):
    load(cli, COPIES)
    cli.run("sql", "UPDATE people SET name = 'anonymous' WHERE id = 1")
    # This deletes the version with the former name.
    cli.run("erase", "people", "--key", 2, "--cascade")
    cli.run("sql", f"INSERT INTO people VALUES (4, '{ANN}')")
    cli.run("sql", "ALTER TABLE people ADD COLUMN phone STRING")
    receipt = cli.json("erase", "people", "--where", condition, "--cascade", code=1)
    assert warned_tables(receipt) == {"wide"}
    assert receipt["not_searched"]["untested_tables"].endswith(f": {untested}")


def test_a_table_remembers_a_dropped_table_that_it_read_through_another(cli):
    stage = "DROP TABLE IF EXISTS staging; CREATE TABLE staging AS SELECT * FROM people"
    copy = "CREATE OR REPLACE TABLE copy AS SELECT * FROM staging"
    erase = ["erase", "people", "--key", 2, "--cascade", "--allow-remains"]
    load(cli, f"{stage}; {copy}; {stage}; INSERT INTO copy SELECT * FROM staging")
    assert warned_tables(cli.json(*erase), "dropped table") == set()
    cli.run("sql", f"{RECREATE}; INSERT INTO people VALUES (4, '{ANN}'); {stage}")
    assert warned_tables(cli.json(*erase), "dropped table") == {"copy"}
    for script, expected in [("INSERT INTO copy SELECT * FROM staging", {"copy"}), (copy, set())]:
        cli.run("sql", script)
        assert warned_tables(cli.json(*erase), "dropped table") == expected


def test_a_cascade_names_a_table_with_values_that_an_append_table_has_lost(cli):
    load(cli, "CREATE TABLE visits AS SELECT * FROM people; CREATE TABLE copy AS SELECT * FROM visits")
    cli.run("erase", "visits", "--where", "id = 1", code=1)
    assert warned_tables(cli.json("erase", "visits", "--where", "id IN (1, 2)", "--cascade", code=1)) == {"copy"}


def land(cli, name, age, *rows):
    path = cli.write(f"landing/{name}.json", [dict(zip(["id", "seq", "name"], row, strict=True)) for row in rows])
    os.utime(path, (time.time() - age,) * 2)


@pytest.mark.parametrize("columns", ["*", "*, current_timestamp() AS loaded_at"])
def test_an_erasure_in_a_bronze_table_outlives_a_full_refresh(cli, columns):
    script = BRONZE.format(columns)
    land(cli, "a", 60, (1, 1, ANN), (2, 1, "bob"))
    cli.run("sql", script)
    land(cli, "b", 60, (3, 2, "cy"), (1, 2, ANN))
    cli.run("sql", script)
    cli.run("erase", "bronze", "--where", "id = 1", "--cascade")
    assert traces(cli) == []
    land(cli, "c", 0, (1, 3, "new"))
    for _ in range(2):
        cli.run("sql", f"DROP TABLE silver; DROP TABLE bronze; {script}")
        assert names(cli, "bronze") == names(cli, "silver") == ["bob", "cy", "new"]
        assert traces(cli) == []


def test_a_repeated_erasure_that_selects_null_keeps_the_earlier_values_out_of_a_full_refresh(cli):
    script = BRONZE.format("*, current_timestamp() AS loaded_at")
    for file_name, rows in {"a": [(1, 1, ANN), (2, 1, "bob")], "b": [(3, 2, None)]}.items():
        land(cli, file_name, 60, *rows)
        cli.run("sql", script)
        cli.run("erase", "bronze", "--where", f"{IS_ANN} OR name IS NULL", "--force", "--allow-remains")
        cli.run("sql", "DROP TABLE silver")
    cli.run("sql", f"DROP TABLE bronze; {script}")
    assert {row["name"] for row in cli.json("read", "bronze")} - {None} == {"bob"}


def test_erased_keys_outlive_a_full_refresh_from_an_input_that_has_them(cli):
    land(cli, "a", 60, (1, 1, ANN), (2, 1, "bob"))
    cli.run("sql", BRONZE.format("*"))
    cli.run("erase", "silver", "--key", 1)
    cli.run("sql", "DROP TABLE silver;" + BRONZE.format("*"))
    assert names(cli, "silver") == ["bob"]
    cli.run("verify", "silver", "--erased")


def test_a_copied_key_beside_the_values_of_another_row_does_not_count(cli):
    load(
        cli,
        """
        CREATE TABLE reused AS WITH x AS (SELECT * FROM people) SELECT a.id, b.name FROM x a JOIN x b ON a.id > b.id;
        CREATE TABLE lagged AS SELECT id, lag(name) OVER (ORDER BY id) AS name FROM people;
        CREATE TABLE shifted AS SELECT * FROM people; UPDATE shifted SET id = id + 1;
        CREATE TABLE doubled AS SELECT * FROM people; INSERT INTO doubled SELECT id + 9, name FROM doubled;
        CREATE TABLE traced AS SELECT id, max(name) OVER (PARTITION BY id) AS name FROM people;
        INSERT INTO traced SELECT * FROM people WHERE id > (SELECT min(id) FROM traced);
        UPDATE traced SET name = upper(name)""",
    )
    cost = cli.json("erase", "people", "--key", 1, "--cascade", "--dry-run")
    assert {table["table"] for table in cost["not_reached"]} == {"reused", "lagged", "shifted", "doubled"}
    assert actions(cost) == {"traced": "erase"}
