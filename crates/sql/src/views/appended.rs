//! Continues a streaming table that joins or deduplicates streams. It appends the rows that are new, so the stored ones
//! keep the lookup values and the clock of their own run.

use datafusion::logical_expr::LogicalPlan;
use futures::FutureExt;
use roaring::RoaringTreemap;
use tidegate_change::Result;
use tidegate_engine::lineage::Lineage;
use tidegate_query::Scan;

use super::query::{definition_digest, select_columns};
use super::step::Step;
use crate::dml::{Deleted, Derived};
use crate::plan::Planner;
use crate::plan::streams::Continuation;
use crate::syntax::Fragment;

/// Whether a streaming table with this plan is continued here, and so needs no state tables.
pub(super) fn applies(planner: &Planner<'_>, plan: &LogicalPlan) -> Result<bool> {
    planner.only_adds_rows(plan)
}

/// The next version, with the reason if it had to be recomputed. None if the query does more than add rows.
pub(super) async fn compute(
    step: &Step,
    table: &Scan,
) -> Result<Option<(Derived, Option<String>)>> {
    let view = &step.view;
    let mut planner = view.planner(&step.lineage.inputs).await?;
    let plan = planner.query(&Fragment::of(&view.stored.view.sql)?).await?;
    let plan = select_columns(plan, &step.columns.result_names)?;
    let recorded = Lineage::of(&table.snapshot)?.unwrap_or_default();
    let is_reliable = match &recorded.refresh {
        Some(last) if last.definition == definition_digest(&view.spec) => {
            let later_count = table.snapshot.version.0.saturating_sub(last.version) as usize;
            let history = planner
                .reader
                .history(&view.spec.name, Some(later_count + 1))
                .await?;
            !history
                .iter()
                .any(|line| line.version.0 > last.version && replaces_rows(&line.operation))
        }
        _ => false,
    };
    let continuation = planner.continuation(
        &plan,
        &view.spec.name,
        table,
        is_reliable.then_some(&recorded),
    );
    let continuation = continuation.boxed().await?;
    Ok(match continuation {
        Continuation::Update => None,
        Continuation::Restart(reason) => Some((step.recompute(table).boxed().await?, Some(reason))),
        Continuation::Append(plan) => {
            let derived = Derived {
                rows: planner.execute(&plan).await?,
                deleted: Deleted::Rows(RoaringTreemap::new()),
                lineage: step.lineage.clone(),
            };
            Some((derived, None))
        }
    })
}

/// Whether a commit gives the table the rows of other input versions, as a restore or an older node's refresh does. An
/// erasure does not, and recomputing after it would bring its rows back.
fn replaces_rows(operation: &str) -> bool {
    matches!(
        operation,
        "WRITE" | "RESTORE" | "CREATE OR REPLACE TABLE AS SELECT"
    )
}
