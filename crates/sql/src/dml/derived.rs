//! Commits the rows of a materialized view, or of one of its state tables, with their lineage.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::lit;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_apply::edit::{RowEdit, RowEditor, RowEdits};
use tidegate_change::{BatchResult, Result, TableSpec};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_engine::lineage::Lineage;
use tidegate_engine::statements::Edit;
use tidegate_query::{Rows, Scan};

use super::edits::{EditQuery, Matches};
use super::target::{Target, as_stored};
use super::{NewTable, Unmatched};
use crate::context::Context;
use crate::execution::spawn;
use crate::functions::assign;
use crate::plan::{Executor, Planner};
use crate::sources::{Located, Subset};
use crate::syntax::statement::Action;

/// Computes the next version of a table while it is locked. It runs again if another commit wins.
pub(crate) trait Derivation: Debug + Send + Sync {
    fn derive<'a>(&'a self, table: &'a Scan) -> BoxFuture<'a, Result<Derived>>;
}

pub(crate) struct Derived {
    /// New rows, with the table's columns by position.
    pub(crate) rows: Rows,
    pub(crate) deleted: Deleted,
    pub(crate) lineage: Lineage,
}

pub(crate) enum Deleted {
    /// The stored rows with these ids.
    Rows(RoaringTreemap),
    /// The stored rows that equal no new row. The others stay in place of those new rows.
    Unmatched(Unmatched),
}

/// Rows as a table with these columns stores them.
pub(crate) fn stored_rows(columns: &SchemaRef, rows: &RecordBatch) -> Result<RecordBatch> {
    let pairs = rows.columns().iter().zip(columns.fields());
    let values = pairs.map(|(values, field)| assign(values, field.name(), field.data_type()));
    as_stored(columns, &values.collect::<Result<Vec<_>>>()?)
}

pub(crate) async fn commit_derived(
    context: &Context,
    table: &str,
    new: Option<NewTable>,
    derivation: Arc<dyn Derivation>,
) -> Result<BatchResult> {
    let writer = context.engine.host.writer().await?;
    let creates = new.as_ref().is_some_and(|new| !new.replaces);
    let edit = Edit {
        // The lineage shows a repeated refresh that nothing is left to do.
        retry_key: None,
        view_counts: context.view_counts.clone(),
        editor: Arc::new(DerivedEditor {
            context: context.clone(),
            table: table.to_owned(),
            new,
            derivation,
        }),
    };
    if creates {
        writer.create_table_as(edit).await
    } else {
        writer.edit(table, edit).await
    }
}

#[derive(Clone, Debug)]
struct DerivedEditor {
    context: Context,
    table: String,
    new: Option<NewTable>,
    derivation: Arc<dyn Derivation>,
}

impl RowEditor for DerivedEditor {
    fn operation(&self) -> &'static str {
        self.new.as_ref().map_or("WRITE", NewTable::operation)
    }

    fn replacement(&self) -> Option<&TableSpec> {
        self.new.as_ref().map(|new| &new.spec)
    }

    fn edits<'a>(
        &'a self,
        root: &'a TableRoot,
        snapshot: &'a Arc<TableSnapshot>,
    ) -> BoxFuture<'a, Result<RowEdits>> {
        let scan = Scan {
            root: root.clone(),
            snapshot: Arc::clone(snapshot),
        };
        spawn(
            self.context
                .deadline
                .bound(self.clone().plan(scan).boxed())
                .boxed(),
        )
    }
}

impl DerivedEditor {
    async fn plan(self, scan: Scan) -> Result<RowEdits> {
        self.context.view_counts.clear();
        let Derived {
            rows,
            deleted,
            mut lineage,
        } = self.derivation.derive(&scan).await?;
        if let Some(refresh) = &mut lineage.refresh {
            let creates = self.new.as_ref().is_some_and(|new| !new.replaces);
            refresh.version = if creates {
                0
            } else {
                scan.snapshot.version.next().0
            };
        }
        let planner = Planner::open(&self.context).await?;
        planner
            .replace_lineage(&self.table, &scan, lineage)
            .boxed()
            .await?;
        let pending = Pending {
            executor: planner.executor()?,
            target: Arc::new(Target::of_table(&self.table, scan, self.context.deadline)?),
            rows: self.context.deadline.stream(rows),
            deleted,
        };
        let steps = stream::try_unfold(Some(pending), |pending| async move {
            match pending {
                Some(pending) => pending.step().boxed().await.map(Some),
                None => Ok(None),
            }
        });
        Ok(steps.try_flatten().boxed())
    }
}

/// The inserts that are left, and the deletes, which are only known after the last insert.
struct Pending {
    executor: Executor,
    target: Arc<Target>,
    rows: Rows,
    deleted: Deleted,
}

impl Pending {
    async fn step(mut self) -> Result<(RowEdits, Option<Self>)> {
        while let Some(batch) = self.rows.next_batch().await? {
            let mut rows = self
                .target
                .new_rows(stored_rows(&self.target.visible, &batch)?.columns())?;
            if let Deleted::Unmatched(stored) = &mut self.deleted {
                rows = stored.new_among(&rows)?;
            }
            if rows.num_rows() > 0 {
                return Ok((
                    stream::iter([Ok(RowEdit::Insert(rows))]).boxed(),
                    Some(self),
                ));
            }
        }
        Ok((spawn(self.deletes().boxed()).await?, None))
    }

    async fn deletes(self) -> Result<RowEdits> {
        let ids = match self.deleted {
            Deleted::Rows(ids) => ids,
            Deleted::Unmatched(stored) => stored.into_ids(),
        };
        if ids.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let query = EditQuery {
            clause: lit(0_i64),
            clauses: vec![(Action::Delete, Vec::new())],
            matches: Matches::Distinct,
        };
        let rows = self
            .target
            .rows(Subset::Only(Arc::new(Located { ids, known: None })))?;
        let rows = self
            .executor
            .execute(&query.plan(rows, &self.target)?)
            .await?;
        Ok(query.edits(rows, &self.target))
    }
}
