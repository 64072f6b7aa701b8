"""Directories and prefixes as sources."""

import gzip
import json
import os
import shutil
import time

import pytest
from pipeline_events import by_table, dump, events_applied, once, pipeline, rows, status

KEYED = {"keys": ["id"], "sequence_by": "v"}
LANDING = {"path": "in", "settle": "0s"}


@pytest.mark.core
def test_each_file_is_applied_once_whatever_its_name_or_time(cli):
    file = pipeline(cli, LANDING, defaults=KEYED)
    first = cli.write("in/orders/2024/05/z.csv", "id,v\n1,1\n")
    for marker in ["_SUCCESS", ".hidden.csv", "next.csv.tmp", "_temporary/0/part.csv"]:
        cli.write(f"in/orders/{marker}", "id,v\n9,9\n")
    assert once(cli, file)["orders"]["events"] == 1
    os.utime(cli.write("in/orders/2023/01/a.csv", "id,v\n2,2\n"), (1, 1))
    os.utime(first, (2, 2))
    cli.run("vacuum", "orders")
    assert once(cli, file)["orders"]["events"] == 1
    assert once(cli, file)["orders"]["batches"] == 0
    first.write_text("id,v\n1,30\n")
    once(cli, file)
    assert cli.rows("orders") == [{"id": 1, "v": 30}, {"id": 2, "v": 2}]


def test_progress_survives_the_loss_of_the_metadata(cli):
    file = pipeline(cli, LANDING, defaults=KEYED, trigger={"max_files": 1})
    for n in range(3):
        cli.write(f"in/a/{n}.jsonl", [{"id": n, "v": n}])
    assert [once(cli, file)["a"]["batches"] for _ in range(2)] == [3, 0]
    shutil.rmtree(cli.cwd / "data/raft")
    cli.run("table", "adopt", "a")
    cli.write("in/a/3.jsonl", [{"id": 3, "v": 3}])
    assert once(cli, file)["a"]["events"] == 1


def test_a_setting_that_is_removed_from_the_file_is_reported_once(cli):
    def run(day, **settings):
        cli.write(f"in/orders/{day}.csv", f"id,v\n1,{day}\n")
        file = pipeline(cli, LANDING, defaults=KEYED | settings)
        return cli.run("pipeline", "run", "-f", file, "--once").stderr

    run(1)
    assert "keeps its" not in run(2, on_invalid="quarantine")
    assert "keeps its on_invalid, which" in run(3)
    assert "keeps its" not in run(4)


def test_files_that_are_being_written_wait(cli, background, eventually):
    file = pipeline(cli, {"path": "in", "settle": "5m"}, defaults=KEYED)

    def age(path):
        os.utime(path, (path.stat().st_mtime - 301,) * 2)

    young = cli.write("in/a/young.csv", "id,v\n1,1")
    age(stalled := cli.write("in/a/stalled.jsonl", '{"id":2,"v":2}\n{"id":3,'))
    age(cli.write("in/a/whole.jsonl", [{"id": 4, "v": 4}]))
    background(file)
    eventually(lambda: [table["pending"] for table in status(cli)["tables"]] == [2])
    assert (cli.rows("a"), status(cli)["state"]) == ([{"id": 4, "v": 4}], "running")
    for path, rest in [(young, "00\n"), (stalled, '"v":3}\n')]:
        path.write_text(path.read_text() + rest)
        age(path)
    eventually(lambda: [row["v"] for row in rows(cli, "a")] == [100, 2, 3, 4])
    assert events_applied(cli, "a") == 4


def test_a_single_run_waits_for_new_files_to_settle(cli):
    cli.write("in/1.jsonl", [{"id": 1, "v": 1}])
    assert once(cli, pipeline(cli, {"path": "in", "settle": "500ms"}, defaults=KEYED))["in"]["events"] == 1


def test_a_bad_file_stops_only_its_table_until_it_is_replaced(cli, background, eventually):
    cli.write("in/good/1.jsonl", [{"id": 1, "v": 1}])
    bad = cli.write("in/bad/1.jsonl", [{"id": 1, "v": 1}, {"id": None, "v": 1}])
    background(pipeline(cli, LANDING, defaults=KEYED))
    eventually(lambda: status(cli)["state"] == "degraded")
    assert "bad/1.jsonl" in by_table(status(cli)["tables"])["bad"]["error"]
    assert cli.rows("good") == [{"id": 1, "v": 1}]
    cli.write("fixed", [{"id": 2, "v": 2}]).rename(bad)
    eventually(lambda: rows(cli, "bad") == [{"id": 2, "v": 2}] and status(cli)["state"] == "running")


def test_apply_splits_mixed_files_and_a_table_without_keys_catches_up(cli, db):
    records = dump([*db.workload(["a", "b"], 50), (None, db.change("log", 1, 1)[1])])
    events = cli.write("events.jsonl.gz", gzip.compress("\n".join(map(json.dumps, records)).encode()))
    file = pipeline(cli, {"format": "debezium"})
    assert cli.json("pipeline", "validate", "-f", file)["valid"]
    assert "table log" in cli.fails("pipeline", "validate", "-f", file, events, code=2)
    assert "mode: append" in cli.fails("pipeline", "apply", "-f", file, events)
    file = pipeline(cli, {"format": "debezium"}, [{}, {"match": "log", "mode": "append"}])
    for expected in [[0, 0, 1], [0, 0, 0]]:
        assert [line["events"] for line in cli.json("pipeline", "apply", "-f", file, events)] == expected
    cli.run("table", "drop", "a", "--yes")
    cli.write("in/broken.gz", events.read_bytes()[:100])
    assert "broken.gz" in cli.fails("pipeline", "apply", "-f", file, "in", events)
    for table in ["a", "b", "log"]:
        assert cli.rows(table) == db.rows(table)


def test_a_mixed_object_larger_than_the_buffer_and_one_range(cli, db, s3):
    records = dump(db.change("ab"[n % 2], n % 7, f"{n}" + "x" * 50_000) for n in range(200))
    s3.put_object(Key="in/1.jsonl", Body="\n".join(map(json.dumps, records)))
    file = pipeline(cli, {"format": "debezium", "path": "s3://landing/in"})
    assert [line["events"] for line in cli.json("pipeline", "apply", "-f", file, "--memory", "32MiB")] == [100, 100]
    assert (cli.rows("a"), cli.rows("b")) == (db.rows("a"), db.rows("b"))
    assert [path for path in (cli.cwd / "data/spool").rglob("*") if path.is_file()] == []


def test_a_dms_layout_on_s3_syncs_fifty_tables(cli, s3):
    s3.put_object(Key="dms/sales/", Body=b"")
    for n in range(50):
        s3.put_object(Key=f"dms/sales/t{n}/LOAD00000001.csv", Body=f"id,v\n1,{n}\n2,0\n")
        s3.put_object(Key=f"dms/sales/t{n}/2024/05/02/20240502-000000000.csv", Body="Op,id,v\nD,2,\nI,3,3\n")
    tables = [{"match": "sales/*", "name": "{schema}.{table}", "keys": ["id"]}]
    file = pipeline(cli, {"format": "dms", "path": "s3://landing/dms"}, tables)
    assert [line["events"] for line in once(cli, file).values()] == [4] * 50
    s3.put_object(Key="dms/sales/t7/2024/05/01/20240501-000000000.csv", Body="Op,id,v\nU,2,5\nU,1,70\n")
    assert sum(line["events"] for line in once(cli, file).values()) == 2
    for n in range(50):
        assert cli.rows(f"sales.t{n}") == [{"id": 1, "v": 70 if n == 7 else n}, {"id": 3, "v": 3}]


def test_a_backlog_is_applied_by_arrival_and_a_bulk_copy_by_name(cli):
    for name, second, keys in [("z", 0, [1]), ("part-10", 240, [2]), ("part-9", 241, [1, 2])]:
        path = cli.write(f"in/t/{name}.csv", "id,s,v\n" + "".join(f"{key},1,{name}\n" for key in keys))
        os.utime(path, (1e9 + second,) * 2)
    # The files of another table do not fill the pause.
    for second in range(0, 240, 20):
        os.utime(cli.write(f"in/busy/{second}.csv", "id,s\n1,1\n"), (1e9 + second,) * 2)
    once(cli, pipeline(cli, LANDING, defaults={"keys": ["id"], "sequence_by": "s"}))
    assert [row["v"] for row in cli.rows("t")] == ["part-9", "part-10"]


def test_files_named_one_by_one_go_to_the_table_of_their_own_directory(cli):
    paths = [cli.write(f"in/{name}/x.csv", f"id,v\n{n},1\n") for n, name in enumerate(["a/01", "b/01", "a/02"])]
    for path in paths:
        os.utime(path, (1, 1))
    for name, source in [("bare", {}), ("based", LANDING)]:
        file = pipeline(cli, source, [{"name": name + ".{table}"}], name=name, defaults=KEYED)
        cli.run("pipeline", "apply", "-f", file, *paths[:2])
        cli.run("pipeline", "apply", "-f", file, paths[2])
        assert [[row["id"] for row in cli.rows(f"{name}.{table}")] for table in "ab"] == [[0, 2], [1]]
    assert [line["events"] for line in once(cli, file).values()] == [0, 0]


def test_objects_that_are_being_written_wait(cli, s3, background, eventually):
    s3.put_object(Key="in/a/young.csv", Body="id,v\n1,1")
    process = background(pipeline(cli, {"path": "s3://landing/in", "settle": "5m"}, defaults=KEYED))
    eventually(lambda: [table["pending"] for table in status(cli)["tables"]] == [1])
    process.kill()
    process.wait()
    s3.put_object(Key="in/a/young.csv", Body="id,v\n1,100\n")
    whole = "".join(json.dumps({"id": 2, "v": v}) + "\n" for v in range(5000))
    s3.put_object(Key="in/a/stalled.jsonl", Body=whole[:-3])
    file = pipeline(cli, {"path": "s3://landing/in", "settle": "100ms"}, defaults=KEYED)
    assert "stalled.jsonl: the file was not loaded" in cli.fails("pipeline", "run", "-f", file, "--once")
    s3.put_object(Key="in/a/stalled.jsonl", Body=whole)
    once(cli, file)
    assert (cli.rows("a"), events_applied(cli, "a")) == ([{"id": 1, "v": 100}, {"id": 2, "v": 4999}], 5001)


@pytest.mark.parametrize("path", ["in", "s3://landing/in"])
def test_a_csv_file_that_continues_its_applied_last_line_stops_its_table(cli, s3, path):
    file = pipeline(cli, {"path": path, "settle": "0s"}, defaults=KEYED)

    def land(content, **options):
        s3.put_object(Key="in/a/1.csv", Body=cli.write("in/a/1.csv", content).read_bytes())
        return once(cli, file, **options)["a"]

    for content in ["v,id\n1,7", "v,id\n2,7\n1,9", "v,id\n2,7\n1,9\n1,12"]:
        land(content)
    error = land("v,id\n2,7\n1,9\n1,1234\n", code=1)["error"]
    assert (error["code"], "a/1.csv byte 17" in error["message"]) == ("TABLE_WOULD_DIFFER", True)
    cli.run("restore", "a", "--version", 2)
    once(cli, file)
    assert [row["id"] for row in cli.rows("a")] == [7, 9, 1234]


def test_a_csv_file_waits_for_the_line_break_that_its_table_expects(cli):
    file = pipeline(cli, {"path": "in", "settle": "1s"}, defaults={"mode": "append"})

    def land(name, rest, age=5, code=0):
        for table in ["closed", "open"]:
            end = "\n" if (table, name) == ("closed", "a") else ""
            os.utime(cli.write(f"in/{table}/{name}.csv", f"v\n{rest}{end}"), (time.time() - age,) * 2)
        cli.run("pipeline", "run", "-f", file, "--once", code=code)
        return [sorted(row["v"] for row in cli.rows(table)) for table in ["closed", "open"]]

    land("a", "1")
    assert land("b", "2", code=1) == [[1], [1, 2]]
    assert land("b", "2", age=601) == [[1, 2], [1, 2]]
    assert land("c", "3") == [[1, 2, 3], [1, 2, 3]]


def test_an_edited_file_may_still_declare_a_renamed_column(cli):
    entry = KEYED | {"schema": [{"name": name, "type": "long"} for name in ["id", "v", "old"]]}
    cli.write("in/a/1.csv", "id,v,old\n1,1,10\n")
    once(cli, pipeline(cli, LANDING, [entry]))
    for names in [("old", "new"), ("id", "key")]:
        cli.run("table", "alter", "a", "--rename-column", *names)
    cli.write("in/a/2.csv", "id,v,old\n2,1,20\n")
    file = pipeline(cli, LANDING, [entry | {"on_invalid": "quarantine"}])
    assert cli.json("pipeline", "discover", "-f", file)[0]["error"] is None
    once(cli, file)
    assert cli.rows("a") == [{"key": 1, "v": 1, "new": 10}, {"key": 2, "v": 1, "new": 20}]


def test_the_record_of_applied_files_shrinks_when_they_are_archived(cli):
    file = pipeline(cli, LANDING, defaults=KEYED)
    paths = [cli.write(f"in/a/{n}.csv", f"id,v\n{n},1\n") for n in range(100)]
    once(cli, file)
    for path in paths[1:]:
        path.unlink()
    cli.write("in/a/new.csv", "id,v\n100,1\n")
    assert [once(cli, file)["a"]["events"] for _ in range(2)] == [1, 0]
    head = max((cli.cwd / cli.location("a")).rglob("*.files"), key=lambda path: int(path.stem))
    segment = json.loads(head.read_text())
    names = {own.split("\t")[0] for own in segment["entries"]}
    assert (segment["previous"], names) == (None, {"", "a/0.csv", "a/new.csv"})


def test_a_large_source_finds_new_and_rewritten_files(cli, background, eventually):
    first = cli.write("in/a/2026/1.csv", "id,v\n1,1\n")
    other = cli.write("in/other/0.csv", "id,v\n")
    for n in range(1, 5000):
        os.link(other, other.with_stem(str(n)))
    background(pipeline(cli, LANDING, [{"match": "a"}], defaults=KEYED))
    eventually(lambda: rows(cli, "a") == [{"id": 1, "v": 1}])
    cli.write("late", "id,v\n2,1\n").rename(first.with_stem("0"))
    cli.write("rewritten", "id,v\n1,2\n").rename(first)
    eventually(lambda: rows(cli, "a") == [{"id": 1, "v": 2}, {"id": 2, "v": 1}])
    assert events_applied(cli, "a") == 3


def test_an_applied_load_file_that_is_emptied_stops_its_table(cli):
    file = pipeline(cli, LANDING | {"format": "dms"}, [{"match": "a", "keys": ["id"]}])
    path = cli.write("in/a/LOAD00000001.csv", "id,v\n1,1\n")
    once(cli, file)
    path.write_text("")
    cli.write("in/a/20260102-000000000.csv", "Op,id,v\nI,2,2\n")
    for _ in range(2):
        assert once(cli, file, code=1)["a"]["error"]["code"] == "RESNAPSHOT"
    assert len(cli.rows("a")) == 1
    cli.run("table", "acknowledge", "a", "--code", "SECOND_SNAPSHOT")
    once(cli, file)
    assert len(cli.rows("a")) == 2


@pytest.mark.parametrize("path", ["in", "s3://landing/in"])
def test_only_a_proven_move_is_skipped(cli, s3, path):
    file = pipeline(cli, {"path": path, "settle": "0s"}, [{"match": "*", "name": "t", "mode": "append"}])

    def land(name):
        content = gzip.compress(b"v\n1\n") if name.endswith(".gz") else b"v\n1\n"
        s3.put_object(Key=f"in/{name}", Body=cli.write(f"in/{name}", content).read_bytes())

    for name in ["t/a.csv", "t/b.csv", "t/c.csv", "t/d.csv", "t/1/e.csv"]:
        land(name)
    assert once(cli, file)["t"]["events"] == 5
    for gone, name, events in [
        ("t/a.csv", "t/2026/03/a.csv", 0),
        ("t/b.csv", "t/done/b.csv.gz", 0),
        (None, "t/c.csv.gz", 0),
        (None, "t/2026/d.csv", 1),
        ("t/1/e.csv", "t/2/e.csv", 1),
    ]:
        if gone:
            (cli.cwd / "in" / gone).unlink()
            s3.Object(f"in/{gone}").delete()
        land(name)
        assert once(cli, file)["t"]["events"] == events, name
    assert len(cli.rows("t")) == 7


def test_many_moved_files_are_not_forgotten_before_they_are_recognized(cli):
    file = pipeline(cli, LANDING, defaults={"mode": "append"}, trigger={"max_files": 60})
    paths = [cli.write(f"in/a/{n}.csv", f"v\n{n}\n") for n in range(100)]
    once(cli, file)
    for path in paths:
        os.renames(path, path.parent / "2026" / path.name)
    cli.write("in/a/0new.csv", "v\n100\n")
    assert [once(cli, file)["a"]["events"] for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("odd", ["in/users//2.csv", "in/./users/2.csv"])
def test_an_unaddressable_key_fails_only_its_table(cli, s3, odd):
    for key, content in {"users//": "", "users/1.csv": "id,v\n1,1\n", "orders/1.csv": "id,v\n1,1\n"}.items():
        s3.put_object(Key=f"in/{key}", Body=content)
    file = pipeline(cli, {"path": "s3://landing/in", "settle": "0s"}, defaults=KEYED)
    assert '"in/users//"' in cli.run("pipeline", "run", "-f", file, "--once").stderr
    s3.put_object(Key=odd, Body="id,v\n2,1\n")
    s3.put_object(Key="in/orders/2.csv", Body="id,v\n2,1\n")
    assert f'"{odd}": cannot be read' in cli.fails("pipeline", "run", "-f", file, "--once")
    assert (len(cli.rows("users")), len(cli.rows("orders"))) == (1, 2)
    s3.Object(odd).delete()
    s3.put_object(Key="in/users/2.csv", Body="id,v\n2,1\n")
    assert once(cli, file)["users"]["events"] == 1
