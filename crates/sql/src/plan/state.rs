//! The functions, rules and memory with which DataFusion plans and runs statements.

use std::path::PathBuf;
use std::sync::Arc;

use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::prelude::SessionConfig;
use tidegate_change::{Error, Result};
use tidegate_query::QueryMemory;

use super::comparisons::IgnoredPadding;
use crate::corrections::{DistinctPairs, SortedMapGroups, optimizer_rules, physical_rules};
use crate::error::from_datafusion;
use crate::subqueries::Decorrelation;

/// An operator that spills still needs room for a few batches, so a pool below 256 MiB gets smaller ones.
const POOL_BYTES_PER_BATCH_ROW: usize = 32 << 10;

/// DataFusion's functions and rules, with one memory pool for all statements that use the result.
pub(crate) fn session_state(
    memory: impl Into<QueryMemory>,
    spill: Option<PathBuf>,
) -> Result<SessionState> {
    let memory: QueryMemory = memory.into();
    let mut runtime = RuntimeEnvBuilder::new().with_memory_pool(memory.pool());
    if let Some(spill) = spill {
        std::fs::create_dir_all(&spill).map_err(|e| Error::io(spill.display(), e))?;
        runtime = runtime.with_temp_file_path(spill);
    }
    let batch_rows = (memory.bytes() / POOL_BYTES_PER_BATCH_ROW).clamp(256, 8192);
    let mut config = SessionConfig::new().with_batch_size(batch_rows);
    let share = memory.bytes() / 8 / config.target_partitions().max(1);
    // Spark keeps a subquery's order under a projection, a filter or a limit.
    config
        .options_mut()
        .sql_parser
        .enable_subquery_sort_elimination = false;
    // No scan can use the keys of a join as a filter, and `spilling` runs a join more than once.
    config
        .options_mut()
        .optimizer
        .enable_join_dynamic_filter_pushdown = false;
    let execution = &mut config.options_mut().execution;
    execution.time_zone = Some("UTC".parse().map_err(from_datafusion)?);
    // Rewrites make columns nullable after the operators above them were built.
    execution.skip_physical_aggregate_schema_check = true;
    execution.sort_spill_reservation_bytes = execution.sort_spill_reservation_bytes.min(share);
    let runtime = runtime.build_arc().map_err(from_datafusion)?;
    Ok(SessionStateBuilder::new()
        .with_config(config)
        .with_runtime_env(runtime)
        .with_default_features()
        .with_analyzer_rule(Arc::new(IgnoredPadding))
        .with_analyzer_rule(Arc::new(SortedMapGroups))
        .with_analyzer_rule(Arc::new(DistinctPairs))
        .with_analyzer_rule(Arc::new(Decorrelation))
        .with_optimizer_rules(optimizer_rules())
        .with_physical_optimizer_rules(physical_rules())
        .build())
}
