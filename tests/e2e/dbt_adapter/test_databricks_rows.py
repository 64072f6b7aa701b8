"""A model builds the rows that dbt-databricks builds, or fails.

The expected rows follow from the statements in the macros of dbt-databricks.
"""

import re

import pytest
import tidegate

FLAGS = ["enable_truthy_nulls_equals_macro", "use_replace_on_for_insert_overwrite", "use_replace_on_for_delete_insert"]


@pytest.fixture
def lake(serve, dbt):
    with tidegate.connect(serve().endpoint) as connection:
        dbt.profile(endpoint=connection.endpoint)
        yield connection


def rows(lake, model):
    return sorted(lake.cursor().execute(f"SELECT * FROM gold.{model}"), key=repr)


def load(lake, values, columns="id, part, n"):
    lake.sql(f"CREATE OR REPLACE TABLE input AS SELECT * FROM VALUES {values} AS v ({columns})")


def warned(printed):
    """The models that the summary lists, whose number it must also count."""
    # dbt 1.12 prints the second form.
    names = re.findall(r"(?:Warning|\[WARNING\]:) in model (\w+)", printed)
    assert f" WARN={len(names)} " in printed
    return set(names)


def set_flags(dbt, names, value):
    dbt.write("dbt_project.yml", {"name": "shop", "profile": "shop", "flags": dict.fromkeys(names, value)})


@pytest.mark.core
def test_merge_has_the_options_of_databricks(dbt, lake):
    old, new = [(1, "a", 5), (2, "a", 5), (3, "b", 5)], [(1, "a", 9), (2, "a", 1), (4, "b", 1), (5, "b", 9)]
    aliases = {"source_alias": "s", "target_alias": "t"}
    deletes = {"not_matched_by_source_action": "delete"}
    cases = {
        "newer": ({"matched_condition": "s.n > t.n"} | aliases, [new[0], *old[1:], *new[2:]]),
        "large": ({"not_matched_condition": "DBT_INTERNAL_SOURCE.n > 5"}, [*new[:2], old[2], new[3]]),
        "inserts": ({"skip_matched_step": True}, [*old, *new[2:]]),
        "updates": ({"skip_not_matched_step": "true"}, [*new[:2], old[2]]),
        "synced": (deletes, new),
        "unkeyed": (deletes | {"unique_key": None}, new),
        "kept": (deletes | {"not_matched_by_source_condition": "n = 0"}, [*new, old[2]]),
        "marked": ({"not_matched_by_source_action": "update set t.n = 0"} | aliases, [*new, (3, "b", 0)]),
        "partial": ({"merge_update_columns": ["part"]}, [*old, *new[2:]]),
    }
    for name, (config, _) in cases.items():
        dbt.model(name, "select id, part, n from input", "incremental", **{"unique_key": "id"} | config)
    dbt.model("evolved", "select * from input", "incremental", unique_key="id", merge_with_schema_evolution=True)
    spaced = {"unique_key": "my id", "merge_update_columns": ["my-n"]}
    dbt.model("spaced", "select id as `my id`, n as `my-n` from input", "incremental", **spaced)
    load(lake, ", ".join(map(str, old)))
    dbt.run("run")
    load(lake, ", ".join(str((*row, "x")) for row in new), "id, part, n, extra")

    assert warned(dbt.run("run")) == set()
    for name, (_, expected) in cases.items():
        assert rows(lake, name) == sorted(expected), name
    assert rows(lake, "spaced") == [(1, 9), (2, 1), (3, 5), (4, 1), (5, 9)]
    assert rows(lake, "evolved") == sorted([(*old[2], None), *((*row, "x") for row in new)])


@pytest.mark.parametrize("flag", [None, True, False])
def test_flags_select_the_rows_of_a_strategy(dbt, lake, flag):
    if flag is not None:
        set_flags(dbt, FLAGS, flag)
    old, new = [(1, None, 1), (2, "a", 1)], [(1, None, 2), (3, "b", 9)]
    replaced = [old[1], *new]
    deletes = {"incremental_strategy": "delete+insert"}
    # Each case has its settings, its flag's default, and its rows if the flag is true and if it is false.
    cases = {
        "listed": ({"unique_key": ["id", "part"]}, True, replaced, old + new),
        "deleted": (deletes | {"unique_key": "part"}, True, replaced, old + new),
        "clusters": ({"incremental_strategy": "insert_overwrite", "liquid_clustered_by": "part"}, True, replaced, new),
        "filtered": (
            deletes | {"unique_key": "id", "incremental_predicates": ["n < 5"]},
            False,
            [old[1], new[0]],
            replaced,
        ),
        "without_nulls": ({"unique_key": ["id"]}, True, replaced, replaced),
    }
    for name, (config, *_) in cases.items():
        dbt.model(name, "select * from input", "incremental", **config)
    load(lake, "(1, NULL, 1), (2, 'a', 1)")
    dbt.run("run")
    load(lake, "(1, NULL, 2), (3, 'b', 9)")

    assert warned(dbt.run("run")) == set()
    for name, (_, default, if_true, if_false) in cases.items():
        is_true = default if flag is None else flag
        assert rows(lake, name) == sorted(if_true if is_true else if_false, key=repr), name


def test_a_null_key_does_not_overwrite_several_rows(dbt, lake):
    old = [(1, None, 1), (1, None, 2), (2, None, 1)]
    keys = {"unique_key": ["id", "part"]}
    dbt.model("merged", "select * from input", "incremental", **keys)
    dbt.model("recent", "select * from input", "incremental", incremental_predicates="DBT_INTERNAL_DEST.n > 1", **keys)
    load(lake, "(1, NULL, 1), (1, NULL, 2), (2, string(NULL), 1)")
    dbt.run("run")
    load(lake, "(2, string(NULL), 0)")
    dbt.run("run", "--select", "merged")

    load(lake, "(1, string(NULL), 9)")
    printed = dbt.run("run", succeeds=False)
    assert "ERROR=1" in printed and "would overwrite several stored rows" in printed
    assert rows(lake, "merged") == [*old[:2], (2, None, 0)]
    assert rows(lake, "recent") == [old[0], (1, None, 9), old[2]]


def test_packages_take_their_spark_branch(dbt, lake):
    load(lake, "(1, 'a')", "id, code")
    quote = "{% set q = '`' if target.type in ('spark', 'databricks') else '\"' %}"
    dbt.model("quoted", quote + "select id, {{ q }}code{{ q }} as code from input", "table")
    dbt.model("kind", "select '{{ target.type }}' as kind", "table")
    assert warned(dbt.run("run")) == set()
    assert rows(lake, "quoted") == [(1, "a")]

    dbt.profile(endpoint=lake.endpoint, target_type="tidegate")
    dbt.run("run", "--select", "kind")
    assert rows(lake, "kind") == [("tidegate",)]


def test_a_view_of_the_clock_warns_with_a_setting_of_the_model(dbt, lake):
    load(lake, "(1, DATE '2026-01-03')", "id, day")
    dbt.model("recent", "select id from input where day < current_date()", "materialized_view")
    printed = dbt.run("run")
    assert warned(printed) == {"recent"}
    assert "refresh: schedule every 1 day" in printed and "SCHEDULE EVERY" not in printed


def test_functions_follow_dbt_unless_the_project_chooses_databricks(dbt, lake):
    load(lake, "(1, DATE '2026-01-03')", "id, day")
    # From a Saturday to the next Sunday.
    calls = """{{ dbt.datediff('day', 'day + 1', 'week') }} as weeks, {{ dbt.split_part("'a,b'", "','", 3) }} as part"""
    dbt.model("calls", f"select {calls} from input", "table")
    assert warned(dbt.run("run")) == set()
    assert rows(lake, "calls") == [(1, "")]

    set_flags(dbt, ["use_databricks_functions"], True)
    dbt.run("run")
    assert rows(lake, "calls") == [(0, None)]


def failed(printed):
    """The setting that each failed model names."""
    return dict(re.findall(r"(\w+): (\w+)[^\n]* is not supported", printed))


def test_a_setting_that_would_withhold_or_reject_rows_fails_the_model(dbt, lake):
    row_filter = {"function": "f", "columns": ["id"]}
    for kind in ["table", "view", "incremental", "materialized_view"]:
        dbt.model(
            f"filtered_{kind}", "select 1 as id", kind, row_filter=row_filter, pre_hook="create table log (n int)"
        )
    columns = {
        "masked": {"column_mask": {"function": "f"}},
        "declared": {"constraints": [{"type": "not_null"}]},
        "in_meta": {"config": {"meta": {"constraint": "not_null"}}},
        "unconstrained": {},
    }
    for name in columns:
        dbt.model(name, "select 1 as id", "table", persist_constraints=True)
    models = [{"name": name, "columns": [{"name": "id", **column}]} for name, column in columns.items()]
    dbt.write("models/schema.yml", {"models": models})
    dbt.model("hudi", "select 1 as id", "table", file_format="hudi", unique_key="id")
    dbt.model("nightly", "select 1 as id", "materialized_view", schedule={"cron": "0 0 0 * * ?"})

    assert failed(dbt.run("run", succeeds=False)) == {
        **{f"filtered_{kind}": "row_filter" for kind in ["table", "view", "incremental", "materialized_view"]},
        "masked": "column_mask",
        "declared": "persist_constraints",
        "in_meta": "persist_constraints",
        "hudi": "file_format",
        "nightly": "schedule",
    }
    assert lake.tables() == ["gold.unconstrained"]


@pytest.mark.parametrize("mode", ["static", "dynamic"])
def test_overwrites_replace_the_same_rows_in_either_mode(dbt, lake, mode):
    dbt.profile(endpoint=lake.endpoint, settings={"spark.sql.sources.partitionOverwriteMode": mode})
    old, new = [(1, "a", 1), (2, "b", 1), (3, "b", 5)], [(4, "b", 9)]
    overwrite, where = {"incremental_strategy": "insert_overwrite"}, {"incremental_strategy": "replace_where"}
    partitioned = {"partition_by": "part"}
    cases = {
        "partitions": (overwrite | partitioned, [old[0], *new]),
        "predicates": (overwrite | partitioned | {"incremental_predicates": ["n > 1"]}, [old[0], *new]),
        "clusters": (overwrite | {"liquid_clustered_by": "part"}, [old[0], *new]),
        "whole": (overwrite, new),
        "selected": (where | partitioned | {"incremental_predicates": "n > 1"}, [*old[:2], *new]),
        "unselected": (where, old + new),
    }
    for name, (config, _) in cases.items():
        dbt.model(name, "select * from input", "incremental", **config)
    dbt.model("rebuilt", "select * from input", "table", **partitioned)
    for values in (old, new):
        load(lake, ", ".join(map(str, values)))
        assert warned(dbt.run("run")) == set()

    assert {name: rows(lake, name) for name in cases} == {name: expected for name, (_, expected) in cases.items()}
    assert rows(lake, "rebuilt") == new


@pytest.mark.parametrize("field", ["session_properties", "server_side_parameters"])
def test_the_settings_of_a_profile_reach_the_server(dbt, lake, field):
    dbt.model("lenient", "select cast('x' as int) as n", "table")
    dbt.profile(endpoint=lake.endpoint, **{field: {"spark.sql.session.timeZone": "Asia/Kolkata"}})
    assert "spark.sql.session.timeZone" in dbt.run("debug", "--connection", succeeds=False)

    dbt.profile(endpoint=lake.endpoint, **{field: {"spark.sql.ansi.enabled": False, "databricks.catalog": "main"}})
    dbt.run("run")
    assert lake.sql("SELECT n FROM main.gold.lenient").to_pylist() == [{"n": None}]


def test_dbt_is_deleted_is_a_boolean_unless_the_snapshot_has_text(dbt, lake):
    dbt.profile(endpoint=lake.endpoint, settings={"spark.sql.ansi.enabled": False})
    config = "{{ config(unique_key='id', strategy='check', check_cols=['n'], hard_deletes='new_record') }}"
    for name in ["flags", "texts"]:
        dbt.write(f"snapshots/{name}.sql", f"{{% snapshot {name} %}}{config} select * from input {{% endsnapshot %}}")
    load(lake, "(1, 'a', 1), (2, 'a', 1)")
    dbt.run("snapshot")
    as_text = "SELECT * EXCEPT (dbt_is_deleted), 'False' AS dbt_is_deleted FROM gold.flags"
    lake.sql(f"CREATE OR REPLACE TABLE gold.texts AS {as_text}")
    for values in ["(1, 'a', 2)", "(1, 'a', 2)", "(1, 'a', 2), (2, 'a', 1)"]:
        load(lake, values)
        dbt.run("snapshot")

    expected = [(1, 1, False), (1, 2, False), (2, 1, False), (2, 1, True), (2, 1, False)]
    query = "SELECT id, n, dbt_is_deleted FROM gold.{} ORDER BY id, dbt_valid_from"
    assert list(lake.cursor().execute(query.format("flags"))) == expected
    assert list(lake.cursor().execute(query.format("texts"))) == [(*row[:2], str(row[2])) for row in expected]


def test_an_incremental_table_gains_new_constraints_and_properties(dbt, lake):
    def declare(constraints, **config):
        columns = [{"name": "n", "data_type": "int", "constraints": constraints}]
        dbt.write("models/schema.yml", {"models": [{"name": "m", "columns": columns}]})
        config |= {"contract": {"enforced": True}, "on_schema_change": "fail"}
        dbt.model("m", "select int(n) as n from input", "incremental", **config)

    load(lake, "(1)", "n")
    declare([])
    dbt.run("run")
    declare([{"type": "not_null"}, {"type": "check", "expression": "n > 0"}], table_format="iceberg")
    for invalid in ["(0)", "(int(NULL))"]:
        load(lake, invalid, "n")
        assert "EXPECTATION_FAILED" in dbt.run("run", succeeds=False)

    load(lake, "(2)", "n")
    table = lake.describe("gold.m")
    dbt.run("run")
    assert rows(lake, "m") == [(1,), (2,)]
    assert table.spec["iceberg"] and lake.describe("gold.m").version == table.version + 1


def test_a_materialized_view_has_the_schedule_and_the_change_policy_of_databricks(dbt, lake):
    settings = {
        "applied": {"schedule": {"every": "2 HOURS"}},
        "continued": {"on_configuration_change": "continue"},
        "failing": {"on_configuration_change": "fail", "schedule": {"on_update": True, "at_most_every": "2 MINUTES"}},
    }
    for name, config in settings.items():
        dbt.model(name, "select 1 as n -- one", "materialized_view", **config)
    dbt.run("run")
    assert warned(dbt.run("run")) == set()
    definitions = {name: lake.sql(f"SHOW CREATE TABLE gold.{name}")[0][0].as_py() for name in settings}
    assert "SCHEDULE EVERY 7200 SECONDS" in definitions["applied"] and "'120' SECONDS" in definitions["failing"]

    for name, config in settings.items():
        dbt.model(name, "select 2 as n", "materialized_view", **config)
    assert "WARN=1 ERROR=1" in dbt.run("run", succeeds=False)
    assert [rows(lake, name) for name in settings] == [[(2,)], [(1,)], [(1,)]]
