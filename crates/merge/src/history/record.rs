//! Stored records, decoded from the rows of data files and state files.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{Fields, Int64Type, Schema, SchemaRef};
use arrow::row::Rows;
use tidegate_change::by_name::columns_by_name;
use tidegate_change::hidden;
use tidegate_change::history::{NEVER_PURGED, flags};
use tidegate_change::sequence::SequenceBytes;

use super::HistoryRules;
use super::image::{Image, Page};
use crate::resolve::state::schema_number;
use crate::{Error, Result};

/// Separates the leaf paths in [`hidden::INHERITED`].
pub(super) const PATH_SEPARATOR: &str = "\0";

/// A sequence with its commit time in microseconds, if the table keeps commit times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) sequence: SequenceBytes,
    pub(super) time: Option<i64>,
}

/// The interval of a version (R-H1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) start: Bound,
    pub(super) end: Option<Bound>,
}

/// Where a record is stored.
#[derive(Clone, Debug)]
pub struct RecordPlace {
    /// Path of the file.
    pub path: Arc<str>,
    /// Position in the file.
    pub row: u32,
    /// Whether the file is a data file, as opposed to a state file.
    pub is_visible: bool,
}

/// What the head stores about its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    /// Number of records other than the head.
    pub(super) slots: i32,
    /// The purge horizon when the key appeared. Its deletes up to there may be forgotten (R-G4).
    pub(super) floor: Option<SequenceBytes>,
    /// When the latest delete of a key without versions arrived (R-G6).
    pub(super) arrived_ms: i64,
}

/// The role of a record in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    Head(KeyState),
    /// `is_ordered` is [`flags::ORDERED`].
    Older {
        number: i32,
        is_ordered: bool,
    },
}

/// One instant of a key.
#[derive(Clone, Debug)]
pub struct Record {
    pub(super) at: Bound,
    pub(super) deletes: bool,
    /// None if the instant has no upsert.
    pub(super) image: Option<Image>,
    /// Set on the last record of a version.
    pub(super) span: Option<Span>,
    pub(super) slot: Slot,
}

/// A stored record without its values.
#[derive(Clone, Debug)]
pub struct Outline {
    /// Where the record is stored.
    pub place: RecordPlace,
    pub(super) sequence: SequenceBytes,
    pub(super) flags: i32,
    /// The leaves that the record may inherit from its predecessor, ascending.
    pub(super) inherited: Vec<usize>,
    pub(super) start: Option<Bound>,
}

impl Record {
    /// Decodes rows of the file schema, with [`hidden::ARRIVED`] if they are from a state file.
    ///
    /// # Errors
    /// `CORRUPT` if a hidden column is missing.
    pub fn decode(rules: &HistoryRules, rows: &RecordBatch) -> Result<Vec<Self>> {
        let columns = columns_by_name(rows);
        let leaves = rules.leaves.iter().map(|leaf| {
            let name = rules.merge.payload[leaf.column].name.as_str();
            leaf.values(columns.get(name).ok_or_else(|| missing(name))?)
        });
        let leaves: Vec<ArrayRef> = leaves.collect::<Result<_>>()?;
        let page = Page::new(leaves.clone());
        let common = OutlineColumns::new(rules, rows)?;
        let end_time = rules.layout.times.as_ref().map(|(_, end)| end.as_str());
        let ends = Bounds::new(rules, rows, &rules.layout.end, end_time)?;
        let (slots, counts) = (
            integers(rows, hidden::SLOT)?,
            integers(rows, hidden::SLOTS)?,
        );
        let has_floor = column(rows, hidden::FLOOR)?;
        let floors = Bounds::new(rules, rows, hidden::FLOOR, None)?;
        let arrivals = rows.column_by_name(hidden::ARRIVED);
        let arrivals = arrivals.map(|column| column.as_primitive::<Int64Type>());
        let record = |row: usize| {
            let has = |flag| common.flags.value(row) & flag != 0;
            let authors_future = common.schemas.value(row) == hidden::EVERY_SCHEMA;
            let inherited = || common.inherited(rules, row, |leaf| leaves[leaf].is_null(row));
            Self {
                at: common.instants.get(row),
                deletes: has(flags::DELETE),
                image: has(flags::UPSERT)
                    .then(|| Image::new(&page, row, inherited(), authors_future)),
                span: has(flags::VISIBLE).then(|| Span {
                    start: common.starts.get(row),
                    end: (!has(flags::CURRENT)).then(|| ends.get(row)),
                }),
                slot: match slots.value(row) {
                    0 => Slot::Head(KeyState {
                        slots: counts.value(row),
                        floor: has_floor.is_valid(row).then(|| floors.get(row).sequence),
                        arrived_ms: arrivals.map_or(NEVER_PURGED, |own| own.value(row)),
                    }),
                    number => Slot::Older {
                        number,
                        is_ordered: has(flags::ORDERED),
                    },
                },
            }
        };
        Ok((0..rows.num_rows()).map(record).collect())
    }

    /// The record's sequence.
    #[must_use]
    pub fn sequence(&self) -> &SequenceBytes {
        &self.at.sequence
    }

    /// Whether its instant has a delete.
    pub(crate) fn deletes(&self) -> bool {
        self.deletes
    }

    /// The leaves that its upsert sets, each with its value as an array of one row.
    pub(crate) fn set_values(&self) -> impl Iterator<Item = (usize, ArrayRef)> + '_ {
        self.image.iter().flat_map(Image::set_values)
    }

    /// For a head: the number of other records of its key.
    #[must_use]
    pub fn slots(&self) -> i32 {
        self.key_state().map_or(0, |key| key.slots)
    }

    /// The arrival time that retention is measured from.
    #[must_use]
    pub fn arrived_ms(&self) -> i64 {
        self.key_state().map_or(NEVER_PURGED, |key| key.arrived_ms)
    }

    /// The outline of a head.
    #[must_use]
    pub fn outline(&self, place: RecordPlace) -> Outline {
        Outline {
            place,
            sequence: self.at.sequence.clone(),
            flags: self.flags(),
            inherited: Vec::new(),
            start: self.span.as_ref().map(|span| span.start.clone()),
        }
    }

    pub(super) fn key_state(&self) -> Option<&KeyState> {
        match &self.slot {
            Slot::Head(key) => Some(key),
            Slot::Older { .. } => None,
        }
    }

    pub(super) fn slot_number(&self) -> i32 {
        match self.slot {
            Slot::Head(_) => 0,
            Slot::Older { number, .. } => number,
        }
    }

    pub(super) fn flags(&self) -> i32 {
        let bits = [
            (flags::UPSERT, self.image.is_some()),
            (flags::DELETE, self.deletes),
            (flags::VISIBLE, self.span.is_some()),
            (
                flags::CURRENT,
                self.span.as_ref().is_some_and(|span| span.end.is_none()),
            ),
            (
                flags::ORDERED,
                !matches!(
                    self.slot,
                    Slot::Older {
                        is_ordered: false,
                        ..
                    }
                ),
            ),
        ];
        bits.iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(bit, _)| bit)
            .sum()
    }

    /// Whether both records have equal bounds and values.
    pub(super) fn looks_like(&self, rules: &HistoryRules, other: &Self) -> Result<bool> {
        Ok(self.span == other.span
            && match (&self.image, &other.image) {
                (Some(a), Some(b)) => a.compare(b, 0..rules.leaves.len())?.is_eq(),
                (a, b) => a.is_none() && b.is_none(),
            })
    }

    /// Whether both records are also equal in their hidden columns.
    pub(super) fn equals(&self, rules: &HistoryRules, other: &Self) -> Result<bool> {
        let inherited = [self, other].map(|own| {
            own.image
                .as_ref()
                .map(|image| (&image.inherited, image.authors_future))
        });
        Ok(
            (&self.at, self.deletes, &self.slot) == (&other.at, other.deletes, &other.slot)
                && inherited[0] == inherited[1]
                && self.looks_like(rules, other)?,
        )
    }
}

impl Outline {
    /// The columns that [`Self::decode`] needs.
    #[must_use]
    pub fn projection(rules: &HistoryRules) -> SchemaRef {
        let mut names = vec![
            hidden::SEQUENCE,
            hidden::SCHEMA,
            hidden::FLAGS,
            hidden::INHERITED,
            &rules.layout.start,
        ];
        names.extend(rules.layout.times.iter().map(|(start, _)| start.as_str()));
        let schema = rules.merge.layout.file_schema();
        let fields = schema
            .fields()
            .iter()
            .filter(|field| names.contains(&field.name().as_str()));
        Arc::new(Schema::new(fields.cloned().collect::<Fields>()))
    }

    /// Decodes the rows that were read from these places.
    ///
    /// # Errors
    /// `CORRUPT` if a hidden column is missing.
    pub fn decode(
        rules: &HistoryRules,
        rows: &RecordBatch,
        places: impl Iterator<Item = RecordPlace>,
    ) -> Result<Vec<Self>> {
        let columns = OutlineColumns::new(rules, rows)?;
        let outline = |(row, place): (usize, RecordPlace)| Self {
            sequence: columns.instants.get(row).sequence,
            flags: columns.flags.value(row),
            inherited: columns.inherited(rules, row, |_| true),
            start: place.is_visible.then(|| columns.starts.get(row)),
            place,
        };
        Ok((0..rows.num_rows()).zip(places).map(outline).collect())
    }

    /// Whether this record and all records in lower slots precede a sequence.
    #[must_use]
    pub fn ends_search_for(&self, sequence: &SequenceBytes) -> bool {
        self.flags & flags::ORDERED != 0 && self.sequence < *sequence
    }
}

struct OutlineColumns<'a> {
    instants: Bounds<'a>,
    starts: Bounds<'a>,
    flags: &'a Int32Array,
    schemas: &'a Int32Array,
    inherited: &'a ArrayRef,
}

impl<'a> OutlineColumns<'a> {
    fn new(rules: &HistoryRules, rows: &'a RecordBatch) -> Result<Self> {
        let start_time = rules.layout.times.as_ref().map(|(start, _)| start.as_str());
        Ok(Self {
            instants: Bounds::new(rules, rows, hidden::SEQUENCE, Some(hidden::COMMIT_TIME))?,
            starts: Bounds::new(rules, rows, &rules.layout.start, start_time)?,
            flags: integers(rows, hidden::FLAGS)?,
            schemas: integers(rows, hidden::SCHEMA)?,
            inherited: column(rows, hidden::INHERITED)?,
        })
    }

    /// The listed leaves, and those added after the row was written (R-E1).
    fn inherited(
        &self,
        rules: &HistoryRules,
        row: usize,
        may_be_null: impl Fn(usize) -> bool,
    ) -> Vec<usize> {
        let mut leaves = Vec::new();
        if self.inherited.is_valid(row) {
            let paths = self
                .inherited
                .as_string::<i32>()
                .value(row)
                .split(PATH_SEPARATOR);
            leaves.extend(paths.filter_map(|path| rules.merge.leaves.position(path)));
        }
        let schema = schema_number(self.schemas.value(row));
        if rules.merge.layout.schema_number > 0 {
            let added = rules.leaves.iter().enumerate();
            let added = added.filter(|(at, leaf)| {
                leaf.since > schema || (leaf.is_open_if_null && may_be_null(*at))
            });
            leaves.extend(added.map(|(at, _)| at));
        }
        leaves.sort_unstable();
        leaves.dedup();
        leaves
    }
}

struct Bounds<'a> {
    sequences: Rows,
    times: Option<&'a TimestampMicrosecondArray>,
}

impl<'a> Bounds<'a> {
    fn new(
        rules: &HistoryRules,
        rows: &'a RecordBatch,
        sequence: &str,
        time: Option<&str>,
    ) -> Result<Self> {
        Ok(Self {
            sequences: rules.merge.encoder.encode(column(rows, sequence)?)?,
            times: time.and_then(|name| rows.column_by_name(name)?.as_primitive_opt()),
        })
    }

    fn get(&self, row: usize) -> Bound {
        Bound {
            sequence: SequenceBytes::from_row(self.sequences.row(row)),
            time: self
                .times
                .filter(|times| times.is_valid(row))
                .map(|times| times.value(row)),
        }
    }
}

fn column<'a>(rows: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    rows.column_by_name(name).ok_or_else(|| missing(name))
}

fn integers<'a>(rows: &'a RecordBatch, name: &str) -> Result<&'a Int32Array> {
    let values: Option<&Int32Array> = column(rows, name)?.as_primitive_opt();
    values
        .filter(|values| values.null_count() == 0)
        .ok_or_else(|| missing(name))
}

fn missing(name: &str) -> Error {
    Error::corrupt(format!("stored history rows are missing column {name}"))
}
