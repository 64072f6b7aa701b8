//! A table and its copy, as a mirror sees them.

use async_trait::async_trait;
use tidegate_capture::mirror::{self, SourceTable};
use tidegate_capture::{Chunk, Layout, Problem, Reference, RowsWith};
use tidegate_change::spec::TextComparisons;
use tidegate_change::{Result, Warning};

use crate::{Table, TableCopy, conditions, table_problems, table_warnings};

impl SourceTable for Table {
    fn name(&self) -> String {
        self.shape.source()
    }

    fn log_key(&self) -> u64 {
        log_key(&self.shape.database, &self.shape.name)
    }

    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        self.shape == other.shape
    }

    fn problems(&self) -> Vec<Problem> {
        table_problems(self)
    }

    fn warnings(&self, can_compare: bool) -> Vec<Warning> {
        table_warnings(self, can_compare)
    }

    fn text_comparisons(&self) -> TextComparisons {
        Self::text_comparisons(self)
    }

    fn has_ordered_key(&self) -> bool {
        self.shape.has_ordered_key()
    }

    fn is_partitioned(&self) -> bool {
        !self.partitions.is_empty()
    }

    fn condition(&self, rows: &RowsWith) -> Option<String> {
        let alternatives = conditions(&self.shape, rows)?;
        Some(match alternatives.is_empty() {
            true => "FALSE".to_owned(),
            false => alternatives.join(" OR "),
        })
    }

    fn references(&self) -> Vec<Reference> {
        let direct = self.watches.iter().filter(|watch| watch.is_direct);
        direct.map(|watch| watch.reference.clone()).collect()
    }
}

/// Identifies a table in the binlog, whether or not the server ignores the case of names.
pub(crate) fn log_key(database: &str, table: &str) -> u64 {
    let name = [database, table].map(str::to_lowercase).join(".");
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

#[async_trait]
impl mirror::TableCopy for TableCopy {
    async fn next_chunk(&mut self) -> Result<Chunk> {
        Self::next_chunk(self).await
    }

    async fn close(self: Box<Self>) {
        Self::close(*self).await;
    }
}
