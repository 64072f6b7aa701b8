"""Each class of tests has a project and a data directory of its own."""

import os

import pytest

os.environ.update(DO_NOT_TRACK="1", DBT_SEND_ANONYMOUS_USAGE_STATS="false", DBT_VERSION_CHECK="false")
pytest_plugins = ["dbt.tests.fixtures.project"]


@pytest.fixture(scope="class")
def dbt_profile_target(tmp_path_factory):
    directory = tmp_path_factory.mktemp("data")
    return {"type": "tidegate", "threads": 4, "local": str(directory), "binary": os.environ["TIDEGATE_TEST_BINARY"]}


@pytest.fixture(scope="class")
def logs_dir(tmp_path_factory):
    """dbt's fixture writes into the checkout."""
    os.environ["DBT_LOG_PATH"] = str(tmp_path_factory.mktemp("logs"))
    return os.environ["DBT_LOG_PATH"]
