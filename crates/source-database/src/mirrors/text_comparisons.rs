//! Keeps the marks of the columns whose text compares differently in the database.
//!
//! A copy stores them with the table's columns. Otherwise they change by an alter, so they never need a copy.

use std::collections::BTreeMap;

use serde_json::json;
use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_change::spec::TextComparisons;
use tidegate_stream::spec::Target;

use super::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::rows::copied_columns;
use crate::target;

/// By table: the marks of its sources' columns.
#[derive(Default)]
pub(super) struct ColumnMarks(BTreeMap<String, TextComparisons>);

impl ColumnMarks {
    /// Replaces the marks of some tables, and forgets the tables that are no longer targets.
    pub(super) fn update(
        &mut self,
        tables: BTreeMap<String, TextComparisons>,
        is_target: impl Fn(&str) -> bool,
    ) {
        // Logged and polled tables are noted separately.
        self.0.retain(|table, _| is_target(table));
        self.0.extend(tables);
    }

    /// The marks of the events that a table receives.
    fn received(&self, table: &str, target: Option<&Target>) -> TextComparisons {
        let marks = self.0.get(table).cloned().unwrap_or_default();
        let unfiltered = target.filter(|target| target.filter.is_none());
        match unfiltered.and_then(|target| target.transform.as_deref()) {
            Some(sql) => copied_columns(sql, &marks),
            None => marks,
        }
    }

    /// Adds the marks to the layout of the events that a table receives.
    pub(super) fn add_to(&self, received: Layout, table: &str, target: Option<&Target>) -> Layout {
        Layout {
            text_comparisons: self.received(table, target),
            ..received
        }
    }

    pub(super) fn digest(&self, table: &str) -> Option<u64> {
        let marks = self.0.get(table)?;
        (!marks.is_empty()).then(|| xxhash_rust::xxh3::xxh3_64(json!(marks).to_string().as_bytes()))
    }
}

impl MirrorSession {
    /// Brings what a copied table stores about its columns up to date.
    pub(super) async fn settle_columns(&mut self, table: &str) -> Result<()> {
        self.store_marks(table).await?;
        Box::pin(self.adopt_null_choices()).await?;
        Box::pin(self.settle_numbers(table)).await
    }

    async fn store_marks(&mut self, table: &str) -> Result<()> {
        let digest = self.marks.digest(table);
        let progress = self.checkpoint.tables.get(table);
        if progress.is_none_or(|progress| progress.database().marks_digest == digest) {
            return Ok(());
        }
        let marks = self.marks.received(table, self.target(table));
        target::mark_columns(&self.host.sink, table, &marks).await?;
        self.progress(table).database_mut().marks_digest = digest;
        self.reread(table).await
    }
}
