"""The dbt adapter. It depends on dbt-spark, so a macro without a `tidegate__` version uses its `spark__` version."""

from pathlib import Path

from dbt.adapters.base import AdapterPlugin

from .adapter import TidegateAdapter
from .connections import TidegateCredentials

Plugin = AdapterPlugin(
    adapter=TidegateAdapter,
    credentials=TidegateCredentials,
    include_path=str(Path(__file__).with_name("include")),
    dependencies=["spark"],
    project_name="dbt_tidegate",
)
