"""A table that a statement has emptied loads the same files again, and a result says if it is a repetition."""

import pytest
import tidegate

DDL = "CREATE OR REPLACE TABLE t (id INT PRIMARY KEY, seq INT{}) TBLPROPERTIES ('tidegate.sequence_by' = 'seq')"
EVENTS = [{"id": 1, "seq": 5}, {"id": 2, "seq": 5}]
SCHEMA = [{"name": "id", "type": "long"}, {"name": "seq", "type": "long"}]
SEQUENCED = {"keys": ["id"], "sequence_by": "seq"}
SPECS = {
    "scd1": SEQUENCED,
    "feed": SEQUENCED | {"change_data_feed": True},
    "scd0": SEQUENCED | {"stored_as_scd_type": 0},
    "scd2": SEQUENCED | {"stored_as_scd_type": 2},
    "inferred": SEQUENCED | {"schema": None},
    "insert_only": {"keys": ["id"], "mode": "insert_only"},
    "append": {"mode": "append"},
    "snapshot": {"keys": ["id"], "mode": "snapshot"},
}


def ids(cli):
    return sorted(row["id"] for row in cli.json("read", "t"))


@pytest.fixture
def node(serve, tmp_path):
    return serve(env={"TIDEGATE_SOURCES_DIRECTORIES": str(tmp_path)})


@pytest.mark.parametrize("statement", ["TRUNCATE TABLE t", DDL.format(""), DDL.format(", v INT")])
@pytest.mark.parametrize("options", [[], ["--batch-id", "day-1"]])
def test_the_same_file_loads_again(cli, statement, options):
    path = cli.write("day-1.jsonl", EVENTS)
    cli.run("sql", DDL.format(""))
    cli.apply("t", path, *options)
    cli.run("sql", statement)
    assert cli.json("table", "describe", "t")["watermark"] is None

    result = cli.apply("t", path, *options)
    assert (result["inserted"], result["repeated"], result["watermark"], ids(cli)) == (2, False, 5, [1, 2])
    assert cli.apply("t", path, *options) == result | {"repeated": True}
    cli.run("verify", "t", "--index")


@pytest.mark.parametrize("kind", SPECS)
def test_every_kind_of_table_loads_again(cli, other_readers, kind):
    cli.create({"name": "t", "schema": SCHEMA} | SPECS[kind])
    days = [cli.write("day-1.jsonl", EVENTS), cli.write("day-2.jsonl", [{"id": 2, "seq": 6}, {"id": 3, "seq": 6}])]

    def load():
        for number, day in enumerate(days):
            cli.apply("t", day, *(["--snapshot-version", number] if kind == "snapshot" else []))
        return sorted(cli.json("read", "t"), key=str)

    loaded = load()
    assert f" {len(loaded)} deleted" in cli.run("sql", "TRUNCATE TABLE t").stderr
    version = cli.json("table", "describe", "t")["version"]
    assert all(rows == [] for rows in other_readers(cli.location("t")).values())
    changes = cli.json("sql", f"SELECT _change_type FROM table_changes('t', {version})")
    assert changes == [{"_change_type": "delete"}] * len(loaded)
    assert load() == loaded
    cli.run("verify", "t", "--index")


def test_an_adopted_table_has_forgotten_the_file_and_a_restored_one_remembers_it(cli):
    path = cli.write("day-1.jsonl", EVENTS)
    cli.run("sql", DDL.format(""))
    first = cli.apply("t", path)
    cli.run("sql", "TRUNCATE TABLE t")
    location = cli.location("t")
    cli.run("table", "drop", "t", "--keep-files", "--yes")
    cli.run("table", "adopt", location)
    assert not cli.apply("t", path)["repeated"]

    cli.run("sql", f"RESTORE t TO VERSION AS OF {first['version']}")
    assert (cli.apply("t", path), ids(cli)) == (first | {"repeated": True}, [1, 2])


@pytest.mark.parametrize("erased", ["before", "after"])
def test_a_reload_brings_no_erased_key_back(cli, erased):
    path = cli.write("day-1.jsonl", EVENTS)
    cli.run("sql", DDL.format(""))
    cli.apply("t", path)
    steps = [("erase", "t", "--key", "1"), ("sql", "TRUNCATE TABLE t")]
    for step in steps if erased == "before" else reversed(steps):
        cli.run(*step)

    cli.apply("t", path)
    assert ids(cli) == [2]
    other_sequence = DDL.format(", v STRING").replace("'seq'", "'v'")
    assert "erased keys" in cli.fails("sql", other_sequence, code=2)


@pytest.mark.core
@pytest.mark.parametrize("transport", ["upload", "url"])
def test_a_node_loads_again_and_reports_a_repetition(node, transport):
    path = node.write("in/day-1.jsonl", EVENTS)
    source = path.as_uri() if transport == "url" else str(path)
    with tidegate.connect(node.endpoint) as lake:
        for _ in range(2):
            lake.sql(DDL.format(""))
            result = lake.apply("t", source)
            assert (result.repeated, ids(node)) == (False, [1, 2])

            retry = lake.apply("t", source)
            assert retry.repeated and retry == result
            assert lake.submit("t", source).result.repeated
            assert node.apply("t", source)["repeated"]
            assert f"already applied, as version {result.version}" in node.run("apply", "t", source).stderr
