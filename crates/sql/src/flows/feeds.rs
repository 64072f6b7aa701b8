//! Keeps a flow from storing the deletes of a change feed, or the old images of its updates, as if they were new rows.
//!
//! The text of a query does not tell whether that happens, because any filter or clause may remove those rows. The guard
//! therefore runs the query on them alone, before it lets them pass:
//!
//! ```text
//! flow:   SELECT id FROM STREAM table_changes('t') WHERE id < 10
//! delete of 20: the query returns nothing, so the batch continues
//! delete of 2:  the query returns a row, as it would for an insert of 2, so the batch fails
//! ```
//!
//! A flow that stores a column computed from `_change_type` labels its rows, and needs no such trial. AUTO CDC skips an
//! old image instead of failing, because the new image of the same update follows.
//!
//! Invariant: a trial writes nothing, and counts in no expectation or warning.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use arrow::array::{AsArray, BooleanArray, RecordBatch, StringArray};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, not};
use arrow::datatypes::Schema;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Join, LogicalPlan, Operator};
use futures::FutureExt;
use tidegate_change::spec::{Dialect, OnViolation, ScdType, TableMode};
use tidegate_change::variant::{relabel_all, stored_schema};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};
use tidegate_engine::statements::ViewCounts;
use tidegate_expression::spark::AnsiMode;
use tidegate_expression::{Compiled, spec_condition};

use super::target::event_name;
use crate::catalog::spec::declared_columns;
use crate::context::Context;
use crate::error::from_arrow;
use crate::functions::convert;
use crate::plan::Planner;
use crate::plan::streams::Streams;
use crate::settings::Settings;
use crate::sources::StreamedRows;
use crate::syntax::Fragment;
use crate::warnings::StatementWarnings;

/// A row of a feed that holds values which its table no longer has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FormerRow {
    Deleted,
    Preimage,
}

impl FormerRow {
    fn change_type(self) -> &'static str {
        match self {
            Self::Deleted => change_type::DELETE,
            Self::Preimage => change_type::UPDATE_PREIMAGE,
        }
    }

    /// The type of the new rows that it must not be mistaken for.
    fn counterpart(self) -> &'static str {
        match self {
            Self::Deleted => change_type::INSERT,
            Self::Preimage => change_type::UPDATE_POSTIMAGE,
        }
    }
}

/// The table of a flow, and the rows that its definition does not evidently handle.
struct GuardedTarget {
    spec: TableSpec,
    unhandled: Vec<FormerRow>,
}

/// Checks the rows of the feeds that one query reads. It holds what is needed to plan that query again.
pub(super) struct FeedGuard {
    context: Context,
    query: Fragment,
    settings: Settings,
    streams: Streams,
    target: OnceLock<GuardedTarget>,
}

impl FeedGuard {
    /// Guards the feeds that the planner opens from now on. Their rows pass unchecked until [`Self::arm`] is called.
    pub(super) fn install(
        context: &Context,
        planner: &mut Planner<'_>,
        query: &Fragment,
    ) -> Arc<Self> {
        let mut context = context.clone();
        context.view_counts = ViewCounts::default();
        context.warnings = StatementWarnings::default();
        let guard = Arc::new(Self {
            context,
            query: query.clone(),
            settings: planner.settings,
            streams: planner.streams.clone(),
            target: OnceLock::new(),
        });

        let hooked = Arc::clone(&guard);
        planner.streams.feed_hook = Some(Arc::new(
            move |feed: usize, column: usize, rows: &StreamedRows| {
                let guard = Arc::clone(&hooked);
                rows.then(move |batch| Arc::clone(&guard).check(feed, column, batch).boxed())
            },
        ));
        guard
    }

    /// Starts to check rows, given the plan of the query and the spec of the table that receives its result.
    pub(super) fn arm(
        &self,
        planner: &Planner<'_>,
        plan: &LogicalPlan,
        spec: TableSpec,
    ) -> Result<()> {
        let mut derived = BTreeSet::from([CHANGE_TYPE.to_owned()]);
        for (_, view) in &planner.streams.tested {
            add_derived_names(&view.query, &mut derived);
        }
        add_derived_names(plan, &mut derived);
        derived.retain(|name| plan.schema().has_column_with_unqualified_name(name));

        let unhandled = unhandled_rows(&spec, &derived)?;
        self.target
            .get_or_init(|| GuardedTarget { spec, unhandled });
        Ok(())
    }

    /// Returns the rows that may pass. `feed` is the number of their feed, and `column` is the position of their types.
    async fn check(
        self: Arc<Self>,
        feed: usize,
        column: usize,
        mut rows: RecordBatch,
    ) -> Result<RecordBatch> {
        let Some(GuardedTarget { spec, unhandled }) = self.target.get() else {
            return Ok(rows);
        };
        for &kind in unhandled {
            let Some(types) = rows.column(column).as_string_opt::<i32>() else {
                break;
            };
            let is_former = types
                .iter()
                .map(|name| Some(name == Some(kind.change_type())));
            let is_former: BooleanArray = is_former.collect();
            if is_former.true_count() == 0 {
                continue;
            }

            let former = filter_record_batch(&rows, &is_former).map_err(from_arrow)?;
            let as_new = with_change_type(&former, column, kind.counterpart())?;
            if !self.stores_both(spec, feed, former, as_new).await? {
                continue;
            }
            if kind == FormerRow::Deleted || spec.mode != TableMode::Cdc {
                return Err(refusal(spec, kind));
            }
            let others = not(&is_former).and_then(|is_kept| filter_record_batch(&rows, &is_kept));
            rows = others.map_err(from_arrow)?;
        }
        Ok(rows)
    }

    /// Whether the flow stores rows for each of the two batches. If it stores only the first, it selects them on purpose.
    async fn stores_both(
        &self,
        spec: &TableSpec,
        feed: usize,
        former: RecordBatch,
        as_new: RecordBatch,
    ) -> Result<bool> {
        let stored = self.count_stored(spec, feed, Some(former)).boxed().await?;
        if stored == 0 {
            return Ok(false);
        }
        // The query of a `ONCE` flow can also return the rows of other relations.
        let others = self.count_stored(spec, feed, None).boxed().await?;
        Ok(stored > others && self.count_stored(spec, feed, Some(as_new)).boxed().await? > others)
    }

    /// The number of rows that the flow stores if one feed has only these rows, and the other feeds have none.
    async fn count_stored(
        &self,
        spec: &TableSpec,
        feed: usize,
        rows: Option<RecordBatch>,
    ) -> Result<usize> {
        let mut planner = Planner::open(&self.context).await?;
        planner.settings = self.settings;
        planner.streams = self.streams.clone();
        planner.streams.is_read_once = false;
        planner.streams.feed_hook = Some(Arc::new(
            move |number: usize, _: usize, opened: &StreamedRows| {
                opened.holding(rows.clone().filter(|_| number == feed))
            },
        ));
        let mut plan = planner.query(&self.query).await?;
        if !self.context.reads_streams_whole {
            plan = planner.for_batch(plan, None).boxed().await?;
        }

        let mut events = planner.result(plan).await?;
        let mut count = 0;
        while let Some(batch) = events.next_batch().await? {
            count += stored_events(spec, &batch)?.count_set_bits();
        }
        Ok(count)
    }
}

/// Adds the names of the columns that a plan computes from those in `names`.
fn add_derived_names(plan: &LogicalPlan, names: &mut BTreeSet<String>) {
    for input in plan.inputs() {
        add_derived_names(input, names);
    }
    let expressions = match plan {
        LogicalPlan::Projection(projection) => projection.expr.clone(),
        LogicalPlan::Aggregate(_) => plan.expressions(),
        _ => Vec::new(),
    };
    let fields = plan.schema().fields();
    for (expression, field) in expressions.iter().zip(fields) {
        if expression
            .column_refs()
            .iter()
            .any(|column| names.contains(&column.name))
        {
            names.insert(field.name().clone());
        }
    }
    if let LogicalPlan::Join(join) = plan {
        add_looked_up_names(join, names);
    }
    if let LogicalPlan::Union(union) = plan {
        for (given, field) in union
            .inputs
            .iter()
            .flat_map(|input| input.schema().fields().iter().zip(fields))
        {
            if names.contains(given.name()) {
                names.insert(field.name().clone());
            }
        }
    }
}

/// Adds the columns that a join looks up by one of `names`, such as a sign for each type of change.
fn add_looked_up_names(join: &Join, names: &mut BTreeSet<String>) {
    let equalities = join
        .filter
        .iter()
        .flat_map(split_conjunction)
        .filter_map(|term| match term {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Operator::Eq,
                right,
            }) => Some((&**left, &**right)),
            _ => None,
        });
    let equalities = equalities.chain(join.on.iter().map(|(left, right)| (left, right)));

    for (known, key) in equalities.flat_map(|(left, right)| [(left, right), (right, left)]) {
        if !known
            .column_refs()
            .iter()
            .any(|column| names.contains(&column.name))
        {
            continue;
        }
        for (lookup, stream) in [(&join.left, &join.right), (&join.right, &join.left)] {
            if key
                .column_refs()
                .iter()
                .any(|column| lookup.schema().has_column(column))
            {
                let fields = lookup
                    .schema()
                    .fields()
                    .iter()
                    .map(|field| field.name().clone());
                names.extend(
                    fields.filter(|name| !stream.schema().has_column_with_unqualified_name(name)),
                );
            }
        }
    }
}

/// The rows that need a trial. `labels` are the columns of the events that are computed from `_change_type`.
fn unhandled_rows(spec: &TableSpec, labels: &BTreeSet<String>) -> Result<Vec<FormerRow>> {
    let has =
        |names: &[String], label: &str| names.iter().any(|name| name.eq_ignore_ascii_case(label));
    let stores_label = labels.iter().any(|label| {
        spec.column_list
            .as_ref()
            .is_none_or(|kept| has(kept, label))
            && !spec
                .except_column_list
                .as_ref()
                .is_some_and(|dropped| has(dropped, label))
    });
    let applies_deletes = match &spec.apply_as_deletes {
        Some(sql) if sql.contains("'delete'") => {
            let condition = Fragment::of(sql)?;
            labels.iter().any(|label| condition.mentions(label))
        }
        _ => false,
    };
    // SCD type 0 keeps deleted rows by definition.
    let handles_deletes =
        stores_label || applies_deletes || spec.stored_as_scd_type == ScdType::Zero;

    // In AUTO CDC, both images of an update compete for one row, unless a label is part of the key. A flow whose events
    // have the feed's own column already filters the old one.
    let handles_preimages = if spec.mode == TableMode::Cdc {
        labels.contains(&event_name(CHANGE_TYPE))
            || labels.iter().any(|label| has(&spec.keys, label))
    } else {
        stores_label
    };
    let deletes = (!handles_deletes).then_some(FormerRow::Deleted);
    let preimages = (!handles_preimages).then_some(FormerRow::Preimage);
    Ok(deletes.into_iter().chain(preimages).collect())
}

/// Which events become rows, because the table neither applies them as deletes or truncates, nor drops them by a rule.
fn stored_events(spec: &TableSpec, events: &RecordBatch) -> Result<BooleanBuffer> {
    let declared = declared_columns(spec)?;
    let columns = stored_schema(&declared);
    let holds = |condition: Result<Compiled>| -> Result<Option<BooleanBuffer>> {
        let condition = match condition {
            // A column such as `_source_row` exists only once the events are applied.
            Err(error) if error.code() == Code::UnknownColumn => return Ok(None),
            compiled => compiled?,
        };
        let mut fields = Vec::new();
        let mut inputs = Vec::new();
        for (field, values) in events.schema_ref().fields().iter().zip(events.columns()) {
            let name = condition
                .columns()
                .find(|name| name.eq_ignore_ascii_case(field.name()));
            if let Some((_, column)) = name.and_then(|name| columns.column_with_name(name)) {
                fields.push(column.clone());
                inputs.push(convert(values, column.data_type(), true).map_err(from_arrow)?);
            }
        }
        let inputs = relabel_all(&Arc::new(Schema::new(fields)), &inputs, events.num_rows())
            .map_err(from_arrow)?;
        Ok(Some(condition.verdicts(&inputs)?.holds.values().clone()))
    };

    let mut stored = BooleanBuffer::new_set(events.num_rows());
    for sql in spec.apply_as_deletes.iter().chain(&spec.apply_as_truncates) {
        if let Some(removes) = holds(spec_condition(spec, sql, &columns))? {
            stored = &stored & &!&removes;
        }
    }
    for rule in &spec.expectations {
        if matches!(
            rule.on_violation,
            OnViolation::Drop | OnViolation::Quarantine
        ) && let Some(passes) = holds(Compiled::condition_with(
            Dialect::Spark,
            AnsiMode::of(spec),
            &rule.expect,
            &declared,
        ))? {
            stored = &stored & &passes;
        }
    }
    Ok(stored)
}

fn with_change_type(rows: &RecordBatch, column: usize, name: &str) -> Result<RecordBatch> {
    let mut columns = rows.columns().to_vec();
    columns[column] = Arc::new(StringArray::from(vec![name; rows.num_rows()]));
    RecordBatch::try_new(rows.schema(), columns).map_err(from_arrow)
}

fn refusal(spec: &TableSpec, kind: FormerRow) -> Error {
    let row = match kind {
        FormerRow::Deleted => "a delete",
        FormerRow::Preimage => "the old values of an update",
    };
    let remedy = if spec.mode == TableMode::Cdc {
        "to delete such rows, drop the table and add APPLY AS DELETE WHEN _change_type = 'delete' to the flow; to keep \
         them, stream a view with WHERE _change_type <> 'delete'"
    } else {
        "select _change_type, or add WHERE _change_type IN ('insert', 'update_postimage')"
    };
    let message = format!("the flow would store {row} from a change feed as a new row");
    Error::new(Code::AppendOnly, message).with_hint(remedy)
}
