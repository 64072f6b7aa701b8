//! Which rows of which files a commit changed, told by its actions.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::try_join_all;
use tidegate_change::Result;

use crate::actions::{Action, CdcFile};
use crate::data;
use crate::diff::{self, CONCURRENT_METADATA_READS, ChangedRows};
use crate::log::TableCommit;
use crate::table::TableRoot;

/// Where the changes of a commit stand.
#[derive(Debug)]
pub(super) enum Plan {
    /// In change files, and nowhere else (R-C8).
    Written(Vec<CdcFile>),
    /// In files that came and went, and in their vectors.
    Inferred(Vec<ChangedRows>),
}

impl Plan {
    pub(super) async fn of(root: &TableRoot, commit: &TableCommit) -> Result<Self> {
        let mut written = Vec::new();
        let mut changes = Vec::new();
        for action in &commit.actions {
            match action {
                Action::Cdc(cdc) => written.push(cdc.clone()),
                Action::Add(add) if add.data_change => changes.push(action),
                Action::Remove(remove) if remove.data_change => changes.push(action),
                _ => {}
            }
        }
        if !written.is_empty() {
            return Ok(Self::Written(written));
        }
        let files = diff::file_changes(changes.into_iter().cloned());
        let units = diff::changed_rows(root, files.into_values().collect()).await?;
        Ok(Self::Inferred(units))
    }
}

/// Gives every file that appeared or went whole its row count, by which rows are paired; `remove` actions need
/// not tell it.
pub(super) async fn count_rows(root: &TableRoot, units: &mut [ChangedRows]) -> Result<()> {
    let mut uncounted: Vec<_> = units
        .iter_mut()
        .filter(|unit| unit.positions.is_none() && unit.file.num_records().is_err())
        .collect();
    for group in uncounted.chunks_mut(CONCURRENT_METADATA_READS) {
        let reads: Vec<_> = group
            .iter()
            .map(|unit| data::rows_count(root, &unit.file).boxed())
            .collect();
        let counts = try_join_all(reads).await?;
        for (unit, rows) in group.iter_mut().zip(counts) {
            Arc::make_mut(&mut unit.file).stats = Some(format!("{{\"numRecords\":{rows}}}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use object_store::memory::InMemory;
    use object_store::path::Path;
    use tidegate_change::TableVersion;

    use super::*;
    use crate::actions::AddFile;

    /// Memory for pairing is shared out by the rows that went.
    #[tokio::test]
    async fn a_file_that_went_whole_counts_all_its_rows() {
        let root = TableRoot::new(Arc::new(InMemory::new()), Path::from("t"));
        let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..700));
        let rows = RecordBatch::try_from_iter([("id", ids)]).unwrap();
        let path = "l0-a.parquet";
        let schema = rows.schema();
        data::write_rows(&root, path, &schema, &[rows])
            .await
            .unwrap();
        let add = AddFile {
            path: path.into(),
            data_change: true,
            ..AddFile::default()
        };
        let commit = TableCommit {
            version: TableVersion(1),
            bytes: Default::default(),
            actions: vec![Action::Remove(add.to_remove(1, true))],
        };
        let Plan::Inferred(mut units) = Plan::of(&root, &commit).await.unwrap() else {
            panic!("there are no change files");
        };
        count_rows(&root, &mut units).await.unwrap();
        assert_eq!(units.iter().map(ChangedRows::count).sum::<u64>(), 700);
    }
}
