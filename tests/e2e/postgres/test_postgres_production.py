"""`mirror --print` suggests the settings of docs/production.md in comments."""

import re
import socket

import pytest
import yaml

MIRROR = ("mirror", "env:PG_URL", "--name", "shop")


@pytest.mark.core
def test_the_suggested_settings_work_when_uncommented(db, cli):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric); INSERT INTO t VALUES (1, 98.96), (2, 100.04)")
    printed = cli.run(*MIRROR, "--print").stdout
    assert list(yaml.safe_load(printed)) == ["name", "source", "tables"]

    text = re.sub(r"(?m)^# ", "", printed)
    settings = yaml.safe_load(text)
    assert settings["trigger"] == {"interval": "1m", "max_interval": "5m"}
    assert settings["verify"] == {"max_bytes_per_day": "1GB"}
    assert settings["notify"] == {"url": "env:SLACK_WEBHOOK_URL"}
    # A run without a failure sends nothing, so the webhook only needs a reserved port.
    with socket.socket() as webhook:
        webhook.bind(("127.0.0.1", 0))
        env = {"SLACK_WEBHOOK_URL": f"http://127.0.0.1:{webhook.getsockname()[1]}"}
        cli.run("pipeline", "run", "-f", "-", "--once", stdin=text, env=env)
    assert cli.json("sql", "SELECT max(n) AS n FROM shop.t") == [{"n": "100.040000"}]
    assert "#" not in cli.run(*MIRROR, "--print").stdout


@pytest.mark.core
def test_only_missing_settings_are_suggested(cli):
    printed = cli.run("mirror", "mysql://me@127.0.0.1/shop", "--print", "--max-interval", "9m", "--iceberg").stdout
    assert printed.count("max_interval") == 1
    assert "## Add to `trigger` above:\n#   interval:" in printed
