//! Recomputes a materialized view at its recorded input versions, without its state, and compares the rows.

use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use futures::{FutureExt, TryStreamExt};
use tidegate_change::spec::{Dialect, OnViolation};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::lineage::Lineage;
use tidegate_expression::Compiled;
use tidegate_expression::spark::AnsiMode;
use tidegate_query::Scan;

use super::approximate::ApproximateRows;
use super::query::{Planned, ViewQuery, definition_digest, scan_table};
use crate::catalog::spec::declared_columns;
use crate::context::{Comparison, Context};
use crate::dml::{Unmatched, stored_rows};
use crate::error::{MEMORY_HINT, from_arrow, from_datafusion};

pub(super) async fn compare(context: &Context, table: &str) -> Result<Comparison> {
    let view = ViewQuery::open(context, table).await?;
    let scan = scan_table(context, table, None).await?;
    let lineage = Lineage::of(&scan.snapshot)?.unwrap_or_default();
    let unsupported = |why| {
        Error::new(
            Code::Unsupported,
            format!("view {table} cannot be compared, because {why}"),
        )
    };
    if lineage
        .refresh
        .as_ref()
        .is_none_or(|last| last.definition != definition_digest(&view.spec))
    {
        return Err(unsupported("it has no recorded input versions").with_hint("refresh it"));
    }
    if lineage.has_other_inputs {
        return Err(unsupported(
            "it depends on more than tables, such as files or the clock",
        ));
    }
    let planned = view.plan(&lineage.inputs).await?;
    // This is the plan of a plain SELECT, so that an error in the rewrites of a refresh shows as a difference.
    let executor = &planned.executor;
    let plain = executor.optimize(&planned.query, executor.state.optimizer())?;
    if !aggregates_floats(&plain)? {
        return compare_exactly(&view, &planned, plain, &scan).boxed().await;
    }
    let comparison = compare_approximately(&view, &planned, plain, &scan)
        .boxed()
        .await?;
    // A refresh adds floats without rounding, so a plain sum of values that cancel out can be the wrong one.
    if !comparison.is_equal() && planned.strategy.has_state() {
        let rewritten = planned.strategy.plan.clone();
        if compare_approximately(&view, &planned, rewritten, &scan)
            .boxed()
            .await?
            .is_equal()
        {
            return Err(unsupported(
                "it equals a full refresh but not a plain SELECT, which rounds sums of floats",
            ));
        }
    }
    Ok(comparison)
}

fn aggregates_floats(plan: &LogicalPlan) -> Result<bool> {
    let visited = plan.apply_with_subqueries(|node| {
        let computed_count = match node {
            LogicalPlan::Aggregate(aggregate) => aggregate.aggr_expr.len(),
            LogicalPlan::Window(window) => window.window_expr.len(),
            _ => 0,
        };
        let mut computed = node.schema().fields().iter().rev().take(computed_count);
        Ok(if computed.any(|field| field.data_type().is_floating()) {
            TreeNodeRecursion::Stop
        } else {
            TreeNodeRecursion::Continue
        })
    });
    Ok(matches!(
        visited.map_err(from_datafusion)?,
        TreeNodeRecursion::Stop
    ))
}

async fn compare_exactly(
    view: &ViewQuery,
    planned: &Planned,
    plan: LogicalPlan,
    scan: &Scan,
) -> Result<Comparison> {
    let mut stored = Unmatched::read(&planned.executor.state, scan).await?;
    if !stored.overflow.is_empty() {
        let message = format!("comparing view {} exceeds the memory limit", view.spec.name);
        return Err(Error::new(Code::ResourceExhausted, message).with_hint(MEMORY_HINT));
    }
    let mut comparison = Comparison {
        version: scan.snapshot.version.0,
        ..Comparison::default()
    };
    read_expected(view, planned, plan, |rows: RecordBatch| {
        comparison.rows += rows.num_rows() as u64;
        comparison.missing += stored.new_among(&rows)?.num_rows() as u64;
        Ok(())
    })
    .await?;
    comparison.unexpected = stored.into_ids().len();
    Ok(comparison)
}

async fn compare_approximately(
    view: &ViewQuery,
    planned: &Planned,
    plan: LogicalPlan,
    scan: &Scan,
) -> Result<Comparison> {
    let mut expected = ApproximateRows::new(&planned.executor.state);
    read_expected(view, planned, plan, |rows: RecordBatch| expected.add(&rows)).await?;
    let mut stored = ApproximateRows::new(&planned.executor.state);
    for unit in scan.plan(None).await?.units {
        let mut batches = scan.read(&unit, scan.snapshot.schema().arrow());
        while let Some(batch) = batches.try_next().await? {
            stored.add(&batch.rows)?;
        }
    }
    let rows = expected.count;
    let stored_count = stored.count;
    let matches = expected.matches(stored);
    Ok(Comparison {
        version: scan.snapshot.version.0,
        rows,
        missing: rows - matches,
        unexpected: stored_count - matches,
    })
}

/// Runs a plan, and passes on the rows that the view would store.
async fn read_expected(
    view: &ViewQuery,
    planned: &Planned,
    plan: LogicalPlan,
    mut receive: impl FnMut(RecordBatch) -> Result<()> + Send,
) -> Result<()> {
    let columns = declared_columns(&view.spec)?;
    let rules = view
        .spec
        .expectations
        .iter()
        .filter(|rule| rule.on_violation == OnViolation::Drop);
    let rules = rules
        .map(|rule| {
            Compiled::condition_with(
                Dialect::Spark,
                AnsiMode::of(&view.spec),
                &rule.expect,
                &columns,
            )
        })
        .collect::<Result<Vec<_>>>()?;
    let mut expected = planned.executor.execute_optimized(plan).await?;
    while let Some(batch) = expected.next_batch().await? {
        let mut rows = stored_rows(&columns, &planned.columns.check_values(batch)?)?;
        for rule in &rules {
            rows = filter_record_batch(&rows, &rule.verdicts(&rows)?.holds).map_err(from_arrow)?;
        }
        receive(rows)?;
    }
    Ok(())
}
