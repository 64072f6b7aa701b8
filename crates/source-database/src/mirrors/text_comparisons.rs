//! Keeps the marks of the columns whose text compares differently in the database.
//!
//! A copy stores them with the table's columns. Otherwise they change by an alter, so they never need a copy.

use serde_json::json;
use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_change::spec::TextComparisons;

use super::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::rows::copied_columns;
use crate::target;

impl MirrorSession {
    /// The marks of the events that a table receives.
    fn received_marks(&self, table: &str) -> TextComparisons {
        let marks = self
            .text_comparisons
            .get(table)
            .cloned()
            .unwrap_or_default();
        let unfiltered = self.target(table).filter(|target| target.filter.is_none());
        match unfiltered.and_then(|target| target.transform.as_deref()) {
            Some(sql) => copied_columns(sql, &marks),
            None => marks,
        }
    }

    pub(super) fn with_marks(&self, table: &str, received: Layout) -> Layout {
        Layout {
            text_comparisons: self.received_marks(table),
            ..received
        }
    }

    pub(super) fn marks_digest(&self, table: &str) -> Option<u64> {
        let marks = self.text_comparisons.get(table)?;
        (!marks.is_empty()).then(|| xxhash_rust::xxh3::xxh3_64(json!(marks).to_string().as_bytes()))
    }

    /// Brings what a copied table stores about its columns up to date.
    pub(super) async fn settle_columns(&mut self, table: &str) -> Result<()> {
        self.store_marks(table).await?;
        Box::pin(self.adopt_null_choices()).await?;
        Box::pin(self.settle_numbers(table)).await
    }

    async fn store_marks(&mut self, table: &str) -> Result<()> {
        let digest = self.marks_digest(table);
        let progress = self.checkpoint.tables.get(table);
        if progress.is_none_or(|progress| progress.database().marks_digest == digest) {
            return Ok(());
        }
        target::mark_columns(&self.host.sink, table, &self.received_marks(table)).await?;
        self.progress(table).database_mut().marks_digest = digest;
        self.reread(table).await
    }
}
