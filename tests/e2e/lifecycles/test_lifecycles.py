"""Takes a table through generated lifecycles, on every path by which files reach it."""

import os
import random

import pytest
from lifecycle import SITUATIONS, Lifecycle
from load_paths import EMBEDDED_PATHS, NODE_PATHS, Apply, CdcFromBronze, NewFiles, Pipeline, Transform
from support.sample_seed import SEED

SITES = [(*path, False) for path in EMBEDDED_PATHS] + [(*path, True) for path in NODE_PATHS]
# The further lifecycles of the full tier, and the situations in each.
SEEDS, STEPS = int(os.environ.get("TIDEGATE_TEST_LIFECYCLES", "500")), 4


def name_of(site):
    path, is_keyed, is_node = site
    return f"{path.__name__}-{'keyed' if is_keyed else 'append'}-{'node' if is_node else 'embedded'}"


@pytest.fixture
def lifecycle_at(cli, serve):
    def start(site, seed):
        path, is_keyed, is_node = site
        if not is_node:
            return Lifecycle(path(cli, is_keyed), random.Random(seed))
        env = {"TIDEGATE_SOURCES_DIRECTORIES": str(cli.cwd)}
        nodes = [serve(env=env)]

        def restart():
            nodes[-1].process.kill()
            nodes[-1].process.wait()
            nodes.append(serve(port=nodes[0].port, env=env))

        return Lifecycle(path(nodes[0], is_keyed), random.Random(seed), restart)

    return start


@pytest.mark.parametrize("site", SITES, ids=name_of)
def test_every_situation_gives_the_rows_of_a_clean_run(lifecycle_at, site):
    lifecycle = lifecycle_at(site, f"{SEED}{name_of(site)}")
    lifecycle.run(lifecycle.dice.sample(lifecycle.possible(), len(lifecycle.possible())))


@pytest.mark.core
@pytest.mark.sampled(5)
@pytest.mark.parametrize("site", SITES, ids=name_of)
def test_a_short_lifecycle(lifecycle_at, site):
    lifecycle = lifecycle_at(site, f"{SEED}{name_of(site)}")
    lifecycle.run(lifecycle.dice.sample(lifecycle.possible(), STEPS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_generated_lifecycle(lifecycle_at, seed):
    lifecycle = lifecycle_at(SITES[seed % len(SITES)], seed)
    lifecycle.run(lifecycle.dice.choices(lifecycle.possible(), k=STEPS))


@pytest.mark.core
def test_only_the_listed_situations_are_left_out_on_some_paths(cli):
    paths = [path(cli, is_keyed) for path, is_keyed in EMBEDDED_PATHS]
    counts = {name: sum(not is_possible(path) for path in paths) for name, is_possible in SITUATIONS.items()}
    removals = dict.fromkeys(["reverted_file", "deleted_rows", "truncated_table", "restored_table", "erased_record"], 1)
    others = {"backfill": 10, "overwritten_file": 1, "exported_again": 6, "rebuilt_silver": 11, "restarted_node": 12}
    assert {name: count for name, count in counts.items() if count} == removals | others


MUTANTS = {
    "AppliesTwice": (Apply, True, "grown_file"),
    "SkipsReverted": (Apply, True, "reverted_file"),
    "IgnoresGrowth": (Transform, False, "grown_file"),
    "AppendsCorrection": (Pipeline, False, "corrected_file"),
    "IgnoresRenames": (Pipeline, False, "renamed_file"),
    "AppendsExportAgain": (NewFiles, False, "exported_again"),
    "IgnoresDates": (NewFiles, False, "equal_day"),
    "IgnoresDeletes": (NewFiles, True, "deleted_rows"),
    "IgnoresEmptying": (Apply, False, "truncated_table"),
    "RevivesErased": (Pipeline, False, "erased_record"),
    "LeavesFileWaiting": (Pipeline, True, "open_last_line"),
    "ForgetsRecordOrder": (Transform, True, "new_day"),
    "StoresNoOrder": (CdcFromBronze, True, "rebuilt_silver"),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_a_deliberate_bug_is_found(cli, mutant):
    path, is_keyed, name = MUTANTS[mutant]
    cli.env["TIDEGATE_TEST_MUTANT"] = mutant
    with pytest.raises(AssertionError, match=r"after \['new_day'"):
        Lifecycle(path(cli, is_keyed), random.Random(1)).run([name] * 3)
