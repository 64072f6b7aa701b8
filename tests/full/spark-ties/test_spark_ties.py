"""The same flows and batches in Spark and Tidegate, compared after every batch."""

import json
import os

import pytest
from auto_cdc import results, start_spark
from support.sample_seed import SEED
from tie_histories import RECORDED, by_history, compare, exhaustive, recorded_histories, run_flows, seeded

HISTORIES = recorded_histories() + exhaustive(4) + seeded(SEED, 2000, 6)


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    directory = tmp_path_factory.mktemp("spark")
    spark = start_spark(directory)
    try:
        return results(spark, directory, HISTORIES)
    finally:
        spark.stop()


def test_the_recorded_results_are_those_of_spark(reference):
    found = {
        history: by_history(reference[: history.count("|") + 1], key)
        for key, history in enumerate(recorded_histories())
    }
    if os.environ.get("WRITE_TIE_RESULTS"):
        lines = (f"  {json.dumps(history)}: {json.dumps(result)}" for history, result in found.items())
        RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    assert json.loads(RECORDED.read_text()) == found


def test_flows_agree_with_spark_except_for_the_known_differences(cli, reference):
    spark = [by_history(reference, key) for key in range(len(HISTORIES))]
    different = compare(HISTORIES, spark, run_flows(cli, HISTORIES))
    print(f"Of {len(HISTORIES)} histories, these have a known difference: {different}")
