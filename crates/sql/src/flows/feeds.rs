//! Warns of a flow that takes the deletes of a change feed, or the old images of its updates, for new rows, and of one
//! that expects only inserts from a mirror.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use tidegate_change::spec::{SourceFormat, TableMode};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};

use super::target::event_name;
use crate::catalog::exists;
use crate::context::Context;
use crate::error::from_datafusion;
use crate::plan::Planner;
use crate::plan::streams::StreamSource;
use crate::syntax::statement::{Flow, FlowKind};

/// What a flow does with `_change_type`.
#[derive(Default)]
struct Usage {
    /// Whether the events have the column.
    is_kept: bool,
    /// Whether the query renames it, tests it or computes a value from it.
    is_read: bool,
    /// The strings in the filters of the query.
    filtered: Vec<String>,
}

impl Usage {
    fn add(&mut self, plan: &LogicalPlan) -> Result<()> {
        let visited = plan.apply_with_subqueries(|node| {
            node.apply_expressions(|expression| {
                let is_copy = expression.qualified_name().1 == CHANGE_TYPE;
                self.is_read |= !is_copy
                    && expression
                        .column_refs()
                        .iter()
                        .any(|column| column.name == CHANGE_TYPE);
                expression.apply(|part| {
                    if let (LogicalPlan::Filter(_), Expr::Literal(value, _)) = (node, part) {
                        self.filtered
                            .extend(value.try_as_str().flatten().map(str::to_ascii_lowercase));
                    }
                    Ok(TreeNodeRecursion::Continue)
                })
            })
        });
        visited.map(drop).map_err(from_datafusion)
    }

    fn filters(&self, words: &[&str]) -> bool {
        self.is_read
            && self
                .filtered
                .iter()
                .any(|text| words.iter().any(|word| text.contains(word)))
    }

    fn problems(&self, flow: &Flow) -> Vec<&'static str> {
        let mut problems = Vec::new();
        if !matches!(flow.kind, FlowKind::Changes) {
            if !self.is_kept && !self.is_read {
                problems.push("stores deleted rows and the old values of updates as new rows; select _change_type, or filter by it");
            }
            return problems;
        }
        let applies_deletes = flow.clauses.deletes.as_ref().is_some_and(|condition| {
            self.is_read
                || condition.mentions(CHANGE_TYPE)
                || condition.mentions(&event_name(CHANGE_TYPE))
        });
        if !applies_deletes && !self.filters(&[change_type::DELETE]) {
            problems.push("keeps the rows that it deletes; add APPLY AS DELETE WHEN _change_type = 'delete', or filter by _change_type <> 'delete' if that is intended");
        }
        if !self.is_kept && !self.filters(&["image", change_type::INSERT]) {
            problems.push("can apply the old values of an update; select _change_type, or filter by _change_type <> 'update_preimage'");
        }
        problems
    }
}

pub(super) async fn warn_of_mirrored_streams(
    context: &Context,
    planner: &Planner<'_>,
) -> Result<()> {
    for source in &planner.streams.sources {
        if let StreamSource::Table(table, options) = source
            && !options.is_feed
            && !options.skips_changes
            && exists(&planner.reader, table)
        {
            let spec = planner.reader.resolved(table).await?.spec;
            // MySQL mirrors have this format too.
            if spec.source.format == SourceFormat::Postgres && spec.mode == TableMode::Cdc {
                let message = format!(
                    "{table} mirrors a database, and STREAM({table}) fails after its first update or delete; to follow those, use CREATE MATERIALIZED VIEW ... TRIGGER ON UPDATE"
                );
                context
                    .warnings
                    .add_once(Warning::new(WarningCode::ViewInexact, message));
            }
        }
    }
    Ok(())
}

pub(super) fn warn_of_ignored_changes(
    context: &Context,
    planner: &Planner<'_>,
    plan: &LogicalPlan,
    flow: &Flow,
) -> Result<()> {
    let mut usage = Usage {
        is_kept: plan.schema().has_column_with_unqualified_name(CHANGE_TYPE),
        ..Usage::default()
    };
    let streams = &planner.streams;
    let is_feed = |source: &StreamSource| matches!(source, StreamSource::Table(_, options) if options.is_feed);
    // Files and tables can hold a feed too.
    if !usage.is_kept && !streams.sources.iter().any(is_feed) {
        return Ok(());
    }
    usage.add(plan)?;
    for (_, view) in &streams.tested {
        usage.add(&view.query)?;
    }
    for problem in usage.problems(flow) {
        let message = format!("the flow reads a change feed, but {problem}");
        context
            .warnings
            .add_once(Warning::new(WarningCode::DeletesIgnored, message));
    }
    Ok(())
}
