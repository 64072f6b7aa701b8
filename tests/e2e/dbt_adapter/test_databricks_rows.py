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
