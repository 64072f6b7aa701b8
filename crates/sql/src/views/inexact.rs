//! Records with each refresh why a view may differ from the same query in the source database.

use datafusion::logical_expr::LogicalPlan;
use tidegate_change::spec::TextComparison;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_engine::lineage::{Lineage, trigger};
use tidegate_engine::views::schedule;
use tidegate_expression::spark::NumberOrigin;

use super::columns::Columns;
use super::query::ViewQuery;
use crate::plan::Planner;
use crate::plan::comparisons::{RowOrder, Trace};

/// A table keeps eight warnings of one code, and other causes share this one.
const MESSAGES_MAX: usize = 6;
const CLOCK: &str = "the query filters or computes by the clock, but the view is refreshed only when an input changes; \
    declare it with SCHEDULE EVERY, or move that part to a logical view";
const FILES: &str = "the query reads files, but the view is refreshed only when a table changes; \
    declare it with SCHEDULE EVERY, or load the files into a table";

/// Adds the marks of a view's columns and its warnings to its lineage. `plan` has exactly the view's columns.
pub(super) fn record(
    view: &ViewQuery,
    planner: &Planner<'_>,
    plan: &LogicalPlan,
    columns: &mut Columns,
    lineage: &mut Lineage,
) -> Result<()> {
    let trace = Trace::of_corrected(plan, RowOrder::Ignored)?;
    let spec = &view.spec;
    let waits_for_input =
        trigger(spec).is_some() && schedule(spec).is_none() && !view.stored.is_streaming;
    let clock = (trace.depends_on_clock && waits_for_input).then(|| CLOCK.to_owned());
    let files = (planner.reads_files && waits_for_input).then(|| FILES.to_owned());
    let messages = clock
        .into_iter()
        .chain(files)
        .chain(trace.messages())
        .chain(columns.outdated.iter().cloned());
    lineage.inexact = messages.take(MESSAGES_MAX).collect();
    for (column, facts) in spec.schema.iter().flatten().zip(trace.columns) {
        let number = (facts.origin == NumberOrigin::Exact).then_some(TextComparison::Number);
        for mark in facts.marks.into_iter().map(|(mark, _)| mark).chain(number) {
            lineage
                .text_comparisons
                .entry(column.name.clone())
                .or_default()
                .insert(mark);
        }
    }
    let note = |message: &String| Warning::new(WarningCode::ViewInexact, message).to_string();
    columns.warnings.extend(lineage.inexact.iter().map(note));
    Ok(())
}
