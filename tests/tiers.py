"""Decides which tests a run includes. `tests/run` names the tier in `TIDEGATE_TEST_TIER`.

`default` has the core tests, and `third` has a third of the others. `all`, which applies without the variable, has
both kinds. `full` also replaces samples with all their cases.
"""

import os
import sys
import zlib

TIERS = ("default", "third", "all", "full")
# A Rust test is a core test unless its label starts with one of these.
RUST_OUTSIDE_CORE = (
    "capture/lib mirror::tests::every_version_of_merged_and_polled",
    "cluster/lib coordinator::tests::batch_ids::ids_are_honoured_while",
    "cluster/lib coordinator::tests::crashes::no_crash_loses",
    "cluster/lib coordinator::tests::emptying::archived_ids",
    "cluster/lib metadata::replicated::store::tests::damage::flipped_bits",
    "cluster/lib metadata::tests::a_table_takes_no_more",
    "cluster/lib metadata::tests::random::replicas_that_replay_from_a_snapshot",
    "cluster/model the_rules_hold_beside_maintenance",
    "cluster/model the_rules_hold_for_a_batch_over",
    "cluster/model the_rules_hold_for_two",
    "cluster/model the_rules_hold_when_staged",
    "cluster/model the_rules_hold_when_turns",
    "decode/decoding parquet::damaged_files",
    "delta/lib log::log_test::every_budget_keeps",
    "engine/lib embedded::tests::readers_follow_a_catalog",
    "expression/lib spark::shortcuts::tests::a_batch_has_the_results",
    "index/index damage::a_flipped_bit",
    "index/index model::random_commits",
    "postgres/lib rows::tests::rows_that_move_during_a_copy",
    "server/lib node::tests::services::an_id_that_may_be_forgotten",
    "server/lib node::tests::services::panics::fault_7",
    "simulation/main faults::compaction::",
    "simulation/main faults::crashes::a_kill_before",
    "simulation/main faults::crashes::a_kill_of_a_batch",
    "simulation/main faults::crashes::a_second_kill",
    "simulation/main faults::disks::a_disk_that_is_full_from",
    "simulation/main faults::disks::a_disk_that_refuses",
    "simulation/main faults::iceberg::interruptions::",
    "simulation/main faults::iceberg::scenarios::files_and_metadata",
    "simulation/main faults::ranges::",
    "simulation/main faults::vacuum::a_kill",
    "simulation/main histories::commits_survive::a_job",
    "simulation/main histories::commits_survive::nothing_is_lost",
    "simulation/main histories::every_point::",
    "simulation/main histories::histories_are_dense::",
    "simulation/main histories::mutants_are_found::every_deliberate_bug_of_the_commit_path",
    "simulation/main histories::product_agrees_with_the_model::family_",
    "simulation/main histories::product_agrees_with_the_model::the_embedded_path",
    "simulation/main histories::scheduler::exactly",
    "simulation/main histories::vacuum_keeps",
    "source-kafka/lib log::tests::seeded::every_table_is_complete",
    "tests/main cluster::batches::a_batch_",
    "tests/main cluster::batches::a_cancel",
    "tests/main cluster::batches::a_client_that_knows",
    "tests/main cluster::batches::one_batch_at_all",
    "tests/main cluster::cases::",
    "tests/main cluster::node_disks::",
    "tests/main cluster::nodes::a_stream_of_batches",
    "tests/main cluster::nodes::every_node_of_three",
    "tests/main cluster::workers::",
    "tests/main product::append::a_history_equals",
    "tests/main product::append::a_log_equals",
    "tests/main product::captures::pg_default",
    "tests/main product::captures::pg_string_equals_its_source_in_any",
    "tests/main product::captures::pg_string_is_unchanged",
    "tests/main product::cases::cases_pass_in_little",
    "tests/main product::cases::every_case_passes_on",
    "tests/main product::cases::order_free",
    "tests/main product::endpoint::a_process_serves",
    "tests/main product::foreign::rewritten_rows",
    "tests/main product::foreign::rows_that_others",
    "tests/main product::foreign_model::",
    "tests/main product::foreign_races::",
    "tests/main product::history_captures::",
    "tests/main product::interop::iceberg_readers_see_the_rows_of_the_cases",
    "tests/main product::memory::batches_beyond",
    "tests/main product::object_stores::a_lake",
    "tests/main product::upkeep::a_vacuum_leaves",
    "tests/main product::upkeep::large_index_runs",
    "tests/main product::worker_faults::a_slow_owner",
    "tests/main product::worker_faults::a_worker_that_dies_in_any",
    "tests/main product::workers::buckets_double",
    "tests/main product::workers::histories",
    "tests/main product::workers::pg_default",
)


def current() -> str:
    tier = os.environ.get("TIDEGATE_TEST_TIER") or "all"
    if tier not in TIERS:
        sys.exit(f"TIDEGATE_TEST_TIER: expected one of {', '.join(TIERS)}, found {tier!r}")
    return tier


def includes(tier: str, group: str, seed: int, *, is_core: bool) -> bool:
    """Tests with the same `group` are in the same third. Three consecutive seeds cover all groups."""
    if tier == "default":
        return is_core
    if tier == "third":
        return not is_core and zlib.crc32(group.encode()) % 3 == seed % 3
    return True


if __name__ == "__main__":
    print(current())
