"""The help leads with what most users need."""

import pytest


@pytest.mark.parametrize("command", [[], ["apply"], ["table", "create"]], ids=" ".join)
@pytest.mark.core
def test_only_the_long_help_has_rare_options(cli, command):
    short, long = (cli.run(*command, flag).stdout for flag in ("-h", "--help"))
    assert "--endpoint" in short and "--memory" not in short and "--ca-cert" not in short
    headings = ["Options:", "Common options:", "Memory:", "Authentication and TLS:"]
    assert [line for line in long.splitlines() if line in headings] == headings
