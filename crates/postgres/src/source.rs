//! A table and its copy, as a mirror sees them.

use async_trait::async_trait;
use tidegate_capture::mirror::{self, SourceTable};
use tidegate_capture::{Chunk, Layout, Problem};
use tidegate_change::spec::TextComparisons;
use tidegate_change::{Result, Warning};

use crate::{Identity, Table, TableCopy, table_problems, table_warnings};

impl SourceTable for Table {
    fn name(&self) -> String {
        self.shape.source()
    }

    fn log_key(&self) -> u64 {
        self.shape.oid.into()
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
        self.has_indexed_key()
    }

    fn is_partitioned(&self) -> bool {
        self.shape.is_partitioned
    }

    fn is_published(&self) -> bool {
        Self::is_published(self)
    }

    fn activity(&self) -> Option<u64> {
        if self.shape.identity == Identity::None {
            Some(self.modifications)
        } else {
            self.unstreamed_modifications()
        }
    }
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
