//! What the checkpoint holds about MySQL's binlog, and about each table that follows it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{self, Tracking};
use tidegate_capture::{Layout, Lsn};
use tidegate_mysql::{Assumed, Bookmark, Former, Partitions, Shape};

pub(crate) type Capture = mirror::Capture<Log, Tracked>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// One for the pipeline's position, and one for each position of a table.
    pub(crate) bookmarks: Vec<Bookmark>,
    /// The end of the binlog when it was last measured.
    pub(crate) end: Lsn,
    /// The identities of the sources reflect all statements before this. None until the catalog is first read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) identified: Option<Lsn>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tracked {
    pub(crate) shape: Shape,
    /// The shape reflects all statements before this.
    pub(crate) examined: Lsn,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Former>,
    /// The position of an exact copy's snapshot, until the stream has passed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) snapshot: Option<Lsn>,
    /// The end of the binlog when the catalog was found to differ. A statement before it must explain that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unexplained: Option<Lsn>,
    /// Set by releases that did not follow cascades, so that the table is compared once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_hidden_cascades: bool,
    /// Whether the shape may lack columns that the account cannot see.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_column_grants: bool,
    /// The fingerprints of what is watched for its foreign keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) watches: BTreeSet<u32>,
    #[serde(default, skip_serializing_if = "Partitions::is_empty")]
    pub(crate) partitions: Partitions,
    /// The server's id, and when the table was created there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<(u32, i64)>,
    /// The end of the binlog when another creation time was found. A statement before it must explain that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recreated: Option<Lsn>,
    /// The greatest of InnoDB's ids for it, if the binlog has a filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage_id: Option<u64>,
    /// The end of the binlog when the catalog last supplied what a statement left open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) defaults_read: Option<Lsn>,
    /// What it supplied. None while the whole shape is that of a catalog that may have been ahead of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) assumed: Option<Assumed>,
}

impl Log {
    /// The last bookmark that is not after a position.
    pub(crate) fn bookmark(&self, position: Lsn) -> Bookmark {
        let earlier = self
            .bookmarks
            .iter()
            .filter(|own| own.position() <= position);
        earlier
            .max_by_key(|own| own.position())
            .cloned()
            .unwrap_or_default()
    }
}

impl Tracking for Tracked {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        self.shape.unrepresentable_rows(positions)
    }

    fn set_fill(&mut self, column: &str, text: Option<String>) {
        if let Some(former) = &mut self.former {
            former.fills.remove(column);
            former
                .fills
                .extend(text.map(|text| (column.to_owned(), text)));
        }
    }

    fn has_fills(&self) -> bool {
        self.former
            .as_ref()
            .is_some_and(|former| !former.fills.is_empty())
    }

    fn advance(&mut self, next: Lsn, is_settled: bool) {
        if is_settled && self.defaults_read <= Some(next) {
            self.assumed = Some(Assumed::default());
        }
        self.former.take_if(|former| former.is_over(next));
        self.snapshot.take_if(|snapshot| *snapshot <= next);
    }

    /// Idle tables are compared with each statement too, so `examined` moves with the stream.
    fn rest(&mut self) -> bool {
        let awaited = self.snapshot.or(self.unexplained).or(self.recreated);
        let is_done = awaited.is_none() && self.former.is_none();
        if is_done {
            self.examined = Lsn::default();
        }
        is_done
    }

    fn resume(&mut self, next: Lsn) {
        self.examined = next;
    }
}
