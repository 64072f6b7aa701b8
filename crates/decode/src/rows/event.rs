//! What a decoder passes for one event.

use arrow::array::ArrayRef;
use tidegate_change::source::{Place, SourceOperation, TransactionPlace};

use crate::column::Scalar;
use crate::debezium::SourceType;
use crate::order::Position;
use crate::scan::Raw;

/// What an event says of one column.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'a> {
    /// A JSON value without type.
    Json(Raw<'a>),
    /// A JSON value of a type that the event's schema names.
    Typed(Raw<'a>, &'a SourceType),
    /// Text, of CSV.
    Text(&'a str),
    /// A value of the envelope.
    Envelope(Option<Scalar<'a>>),
    /// A value of an array.
    Arrow(&'a ArrayRef, usize),
    /// NULL.
    Null,
    /// The event has no such field.
    Absent,
    /// The event's schema has no such field (R-N5).
    NotAuthored,
    /// The source could not tell the value (R-K6).
    Unavailable,
    /// The event has no such field, and an unavailable value that may be this column's under a new name.
    Omitted,
}

impl Cell<'_> {
    /// Whether there is no such field, so that the column's default stands in.
    pub(crate) fn is_lacking(&self) -> bool {
        matches!(self, Self::Absent | Self::NotAuthored)
    }
}

/// An event apart from its columns.
pub(crate) struct Event<'a> {
    pub(crate) place: Place,
    pub(crate) operation: SourceOperation,
    pub(crate) position: Option<&'a Position<'a>>,
    pub(crate) topic: Option<&'a str>,
    pub(crate) transaction: Option<TransactionPlace>,
}

impl Event<'_> {
    /// An event of a source without envelope.
    pub(crate) fn flat(place: Place) -> Self {
        Self {
            place,
            operation: SourceOperation::Unspecified,
            position: None,
            topic: None,
            transaction: None,
        }
    }
}

/// What converting the cells of an event needs to know about it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// Its number in the batch, from 0.
    pub(super) number: usize,
    pub(super) place: Place,
    pub(super) operation: SourceOperation,
}

impl Entry {
    pub(super) fn is_upsert(&self) -> bool {
        use SourceOperation::{Copy, Unspecified, Update, Upsert};
        matches!(self.operation, Unspecified | Upsert | Update | Copy)
    }
}
