//! What is known of stored rows before any of them is read, file by file.

use std::sync::Arc;

use tidegate_change::{Error, Result, hidden};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{Floors, later_floors};
use tidegate_merge::{FileBounds, StoredRef};

use crate::merge::lookup::need::{Need, set};
use crate::table::TableView;

/// A data file that holds rows of keys, and what to read of them: rows with the key that has each.
#[derive(Debug)]
pub(crate) struct Holder<'a> {
    table: &'a TableView,
    file: &'a Arc<AddFile>,
    /// Of all its rows.
    bounds: FileBounds,
    /// Those of which the head is read first.
    pub asked: Vec<(u32, usize)>,
    /// Those that are read whole.
    pub wanted: Vec<(u32, usize)>,
    /// Those of which only the floor is read.
    pub floored: Vec<(u32, usize)>,
}

/// How it is found out what becomes of a stored row.
enum Means {
    Known(StoredRef),
    Floor,
    Head,
    Row,
}

impl<'a> Holder<'a> {
    /// A file of which nothing is asked yet.
    ///
    /// # Errors
    /// `CORRUPT` when the file is not live or its tags are no sequences of the table.
    pub(crate) fn new(table: &'a TableView, path: &str) -> Result<Self> {
        let file = table.file(path)?;
        Ok(Self {
            table,
            file,
            bounds: table.bounds(file)?,
            asked: Vec::new(),
            wanted: Vec::new(),
            floored: Vec::new(),
        })
    }

    /// What the file tells of all its rows.
    pub(crate) fn bounds(&self) -> &FileBounds {
        &self.bounds
    }

    /// Notes what to read of these rows, and what becomes of the others.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when the file's later floors are damaged.
    pub(crate) async fn judge(
        &mut self,
        rows: Vec<(u32, usize)>,
        need: Need<'_>,
        refs: &mut [StoredRef],
    ) -> Result<()> {
        let is_needed = |(_, key): &(u32, usize)| need.of(*key, &self.bounds);
        // Few rows get floors later, and the others have none where the file came without: they need no look at it.
        let raised = match self.came_without_floors()? && rows.iter().any(is_needed) {
            true => self.later_floors().await?,
            false => None,
        };
        let others = FileBounds {
            has_sparse_hidden: false,
            ..self.bounds.clone()
        };
        for (row, key) in rows {
            let is_plain = raised
                .as_ref()
                .is_some_and(|floors| floors.positions().binary_search(&row).is_err());
            let bounds = if is_plain { &others } else { &self.bounds };
            match self.means(key, need, bounds) {
                Means::Known(own) => set(refs, key, own),
                Means::Floor => self.floored.push((row, key)),
                Means::Head => self.asked.push((row, key)),
                Means::Row => self.wanted.push((row, key)),
            }
        }
        Ok(())
    }

    fn came_without_floors(&self) -> Result<bool> {
        Ok(!self.file.holds_sparse() && self.file.floors()?.is_some())
    }

    async fn later_floors(&self) -> Result<Option<Floors>> {
        let column = self.table.file_schema.field_with_name(hidden::FLOOR);
        let column = column.map_err(|_| Error::corrupt("the floor column is missing"))?;
        later_floors(&self.table.root, self.file, column.data_type()).await
    }

    fn means(&self, key: usize, need: Need<'_>, bounds: &FileBounds) -> Means {
        if !need.of(key, bounds) {
            return Means::Known(StoredRef::Unread);
        }
        if need.of_floor(key, bounds) {
            return Means::Floor;
        }
        if !need.asks_head(key) {
            return Means::Row;
        }
        match need.outdated(key, bounds) {
            Some(StoredRef::Raised) if !self.table.takes_floor(self.file) => Means::Head,
            Some(own) => Means::Known(own),
            None => Means::Head,
        }
    }
}
