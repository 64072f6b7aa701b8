"""`upgrade --check` reports the settings that this release refuses or ignores."""

import pytest


@pytest.fixture
def check(cli):
    cli.run("sql", "CREATE TABLE t (n INT)")

    def findings(settings, **env):
        return cli.json("upgrade", "--check", "--config", cli.write("node.yaml", settings), env=env)["findings"]

    return findings


def test_an_empty_directory_does_not_pass(cli):
    assert "found no tables" in cli.fails("upgrade", "--check")


def test_valid_settings_pass(check):
    assert check("listen: 127.0.0.1:7420") == []


@pytest.mark.core
def test_an_unknown_variable_of_tls_is_refused(check):
    [finding] = check("listen: 127.0.0.1:7420", TIDEGATE_TLS_CLIENT_AUTHORITY="ca.crt")
    assert finding["effect"] == "refuses"
    assert "TIDEGATE_TLS_CLIENT_AUTHORITY" in finding["message"]


def test_an_ignored_variable_is_named(check):
    [finding] = check("listen: 127.0.0.1:7420", TIDEGATE_CLUSTER_GONE_AFTER="30s")
    assert finding["effect"] == "changes"
    assert "TIDEGATE_CLUSTER_GONE_AFTER" in finding["message"]
