//! Commits the rows of a materialized view, or of one of its state tables, with their lineage.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::logical_expr::Expr;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_apply::edit::{RowEdit, RowEditor, RowEdits, TargetRows};
use tidegate_change::variant::stored_schema;
use tidegate_change::{BatchResult, Result, TableSpec};
use tidegate_delta::data::FileBatch;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_engine::lineage::Lineage;
use tidegate_engine::statements::Edit;
use tidegate_query::{Rows, Scan, ScanUnit};

use super::target::{Target, as_stored};
use super::{NewTable, Unmatched};
use crate::catalog::StoredView;
use crate::context::Context;
use crate::execution::spawn;
use crate::functions::assign;
use crate::plan::Planner;

/// The most positions of deleted rows that are listed at once.
const DELETE_POSITIONS: usize = 256 << 10;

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
    let writer = context.writer().await?;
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

    fn empties_table(&self) -> bool {
        false
    }

    fn is_exact(&self, spec: &TableSpec) -> Result<bool> {
        Ok(StoredView::of(spec)?.is_some_and(|view| !view.is_streaming))
    }

    fn edits<'a>(
        &'a self,
        root: &'a TableRoot,
        snapshot: &'a Arc<TableSnapshot>,
    ) -> BoxFuture<'a, Result<RowEdits>> {
        let scan = Scan::new(root.clone(), Arc::clone(snapshot));
        spawn(self.context.deadline.bound(self.clone().plan(scan).boxed()))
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
            target: Arc::new(Target::of_table(
                &self.table,
                scan,
                self.context.deadline.clone(),
            )?),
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
        Ok((self.deletes(), None))
    }

    /// Reads the rows without a query, whose plan would cost more than a few rows do.
    fn deletes(self) -> RowEdits {
        let ids = match self.deleted {
            Deleted::Rows(ids) => ids,
            Deleted::Unmatched(stored) => stored.into_ids(),
        };
        let target = self.target;
        let stored = stored_schema(&target.stored);
        let mut needed = stored.fields().to_vec();
        needed.retain(|field| matches!(target.old_value(field), Expr::Column(_)));
        let needed = Arc::new(Schema::new(needed));
        let files: Vec<_> = target.scan.snapshot.files.iter().cloned().collect();
        let mut ids = ids.into_iter().peekable();
        let units = std::iter::from_fn(move || {
            let file = ids.peek()? >> 32;
            let in_file = std::iter::from_fn(|| ids.next_if(|id| id >> 32 == file));
            let positions = in_file.take(DELETE_POSITIONS).map(|id| id as u32).collect();
            Some(ScanUnit::at(Arc::clone(&files[file as usize]), positions))
        });
        let edits = stream::iter(units).flat_map(move |unit| {
            let (stored, path) = (
                Arc::clone(&stored),
                Arc::<str>::from(unit.file.path.as_str()),
            );
            target
                .scan
                .read(&unit, &needed)
                .map(move |batch| deletion(&stored, &path, &batch?))
        });
        edits.boxed()
    }
}

/// Deletes some rows of a file. The stored columns that were not read are NULL.
fn deletion(stored: &SchemaRef, path: &Arc<str>, batch: &FileBatch) -> Result<RowEdit> {
    let columns = stored.fields().iter().map(|field| {
        let read = batch.rows.column_by_name(field.name()).cloned();
        read.unwrap_or_else(|| new_null_array(field.data_type(), batch.positions.len()))
    });
    let positions = batch.positions.iter();
    Ok(RowEdit::Delete(TargetRows {
        rows: as_stored(stored, &columns.collect::<Vec<_>>())?,
        omits_values: false,
        addresses: positions
            .map(|position| (Arc::clone(path), *position))
            .collect(),
    }))
}
