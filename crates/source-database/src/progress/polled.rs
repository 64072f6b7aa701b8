//! What the checkpoint holds about a table that is polled.

use serde::{Deserialize, Serialize};

/// What the checkpoint holds about a polled table. If it is lost, the table is compared with its source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Polled {
    /// The fingerprint of the table's source when the first read began.
    pub(crate) fingerprint: u64,
    pub(crate) watermark: Option<Watermark>,
    /// Set while a new table is loaded in key ranges.
    pub(crate) copy: Option<CopyProgress>,
    /// The database's time before the latest comparison or the copy. None if one is due.
    pub(crate) compared: Option<i64>,
    /// The database's time before the latest read. None until all rows have been read once.
    pub(crate) position: Option<i64>,
    /// Whether the table was warned that a replica hides its primary's transactions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_replica_warning: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CopyProgress {
    pub(crate) cursor: Option<Vec<String>>,
    pub(crate) rows: u64,
    /// The database's time before the first chunk.
    pub(crate) began: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) value: Option<i64>,
    /// For a counter: when it was taken.
    pub(crate) time: Option<i64>,
    /// The highest id of the transactions that it waits for.
    pub(crate) writer: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Watermark {
    /// The next poll reads from here, inclusive. None reads all values.
    pub(crate) from: Option<i64>,
    pub(crate) pending: Option<Sample>,
    /// For a local timestamp: its zone is at most this far behind UTC.
    pub(crate) zone_offset: Option<i64>,
    /// Whether `from` is a first sample that still waits. Only a comparison finds the commits below it.
    pub(crate) is_provisional: bool,
    /// Whether the column is part of the key, so that its values may be erased.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_key: bool,
}

impl Watermark {
    /// Learns the time zone again, because daylight saving time changes its offset.
    pub(crate) fn forget_zone(&mut self) {
        self.zone_offset = None;
    }
}

impl Polled {
    pub(crate) fn request_comparison(&mut self) {
        self.compared = None;
    }
}

/// A polled MySQL source, as it was when it was last compared with the sources of erased tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TracedSource {
    /// Of its name, columns, creation time and InnoDB id.
    pub(crate) digest: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_warning: bool,
}

/// What a recovery from the lake must know about the settings of a polled table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PollSettings {
    /// Identifies its filter, transform and column list.
    pub(crate) selection: u64,
    /// Whether `poll.column` is hidden, so that the watermark must stay out of the lake.
    pub(crate) hides_column: bool,
    /// Whether `poll.column` is masked, so that the watermark must stay in memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) masks_column: bool,
    /// Whether the user was warned that an excluded `poll.column` is not hidden.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_sequence_warning: bool,
}
