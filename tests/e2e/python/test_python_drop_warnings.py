"""`sql` warns of what reads a dropped table or view."""

from typing import Any

import pytest
import tidegate


@pytest.mark.core
def test_each_drop_of_a_script_names_its_dependents(serve: Any) -> None:
    with tidegate.connect(serve().endpoint) as connection:
        for name in ("a", "b"):
            connection.sql(f"CREATE TABLE {name} (id INT); CREATE VIEW over_{name} AS SELECT id FROM {name}")
        connection.sql("CREATE VIEW report AS SELECT id FROM over_b")
        with pytest.warns(tidegate.TidegateWarning) as caught:
            connection.sql("DROP TABLE a; DROP VIEW over_b")
            connection.sql("DROP TABLE b")
    assert [str(warning.message) for warning in caught] == [
        "warning[INPUT_DROPPED]: views that depend on a: over_a",
        "warning[INPUT_DROPPED]: views that depend on over_b: report",
    ]
