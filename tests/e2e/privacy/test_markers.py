"""The seeded search for hidden values in change events, and the proof that its scanner finds them."""

import base64
import io

import pyarrow.parquet
import pytest
import zstandard
from privacy.marker_rig import HIDDEN, ROUNDS, DebeziumScenario, scan


@pytest.mark.core
def test_the_scanner_finds_a_planted_marker(cli):
    text = f"{list(range(400))} {HIDDEN} {list(range(400, 800))}".encode()
    parquet = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"v": [[text]]}), parquet, compression="gzip", write_statistics=False)
    planted = {"parquet": parquet.getvalue(), "zstd": b"header" + zstandard.compress(text, 19), HIDDEN: b""}
    planted |= {"hex": text.hex().encode()} | {f"base64-{n}": base64.b64encode(text[n:]) for n in range(3)}
    assert HIDDEN.encode() not in b"".join(planted.values())
    paths = [str(cli.write(f"planted/{name}", data)) for name, data in planted.items()]
    cli.write("planted/clean", text.replace(HIDDEN.encode(), b""))
    assert scan(HIDDEN, cli.cwd / "planted", [("output", text)]) == sorted([*paths, "output"])


@pytest.mark.core
def test_a_scenario_fails_if_a_marker_reaches_a_permitted_column(cli):
    scenario = DebeziumScenario(cli, 0)
    scenario.write(scenario.row(1) | {"note": HIDDEN})
    with pytest.raises(AssertionError, match=r"shop\.people/\S+\.parquet"):
        scenario.sync()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("number", ROUNDS)
def test_debezium_events_leave_no_marker(cli, number):
    DebeziumScenario(cli, number).run()
