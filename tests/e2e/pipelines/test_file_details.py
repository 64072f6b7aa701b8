"""Names that YAML would read as other types, and the test of a file's webhook."""

import pytest
from support.webhook_receiver import receiving

SOURCE = "name: landing\nsource: {path: in, settle: 0s}\n"
ONCE = ["pipeline", "run", "-f", "landing.yaml", "--once"]
SETTINGS = """
defaults:
  keys: &keys [y]
  sequence_by: n
  schema: [{name: 'y', type: int}, {name: 'n', type: int}, {name: 'On', type: string}, {name: '0x1f', type: string}]
  source: {header: yes, null_value: N, skip_rows: !!int 0}
tables: [{<<: {match: no}, name: off, keys: *keys, except_column_list: [0x1f]}]
"""


@pytest.mark.core
def test_table_settings_keep_the_spelling_of_names(cli):
    cli.write("in/no/1.csv", "y,n,On,0x1f\n1,2,N,secret\n1,1,old,secret\n2,1,false,secret\n")
    cli.write("landing.yaml", SOURCE + SETTINGS)
    cli.run(*ONCE)
    assert cli.rows("off") == [{"y": 1, "n": 2, "On": None}, {"y": 2, "n": 1, "On": "false"}]
    stored = cli.json("pipeline", "show", "landing")["defaults"]
    assert (stored["sequence_by"], stored["source"]["header"]) == ("n", True)


def test_a_declared_column_whose_name_is_a_boolean_gets_a_warning(cli):
    cli.write("in/points/1.csv", "id,y\n1,2\n")
    schema = "[{name: id, type: int}, {name: y, type: int}]"
    cli.write("landing.yaml", SOURCE + f"tables: [{{keys: [id], sequence_by: id, schema: {schema}}}]")
    assert "schema.*.name as a boolean" in cli.run(*ONCE).stderr


def test_a_test_alert_ends_the_warning_about_the_same_webhook(cli):
    text = SOURCE + "tables: [{keys: [id], sequence_by: v}]\nnotify: {url: 'env:HOOK'}"
    cli.write("landing.yaml", text)
    cli.write("other.yaml", text.replace("HOOK", "OTHER"))
    with receiving() as hook:
        cli.env["HOOK"] = cli.env["OTHER"] = hook.url
        hook.status = 404
        cli.run(*ONCE, code=None)
        hook.status = 200
        for arguments, expected in [(["-f", "other.yaml"], ["NOTIFY_FAILED"]), (["landing"], [])]:
            cli.run("pipeline", "test-alert", *arguments)
            assert [warning["code"] for warning in cli.json("pipeline", "status", "landing")["warnings"]] == expected
        cli.run(*ONCE, code=None)
        assert hook.alerts("raised") == [("pipeline_failed", None)]
