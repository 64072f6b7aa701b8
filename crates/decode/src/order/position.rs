//! The struct types of derived sequences, and their columns.
//!
//! Members that refine the log position are NULL unless an event needs them. NULL sorts first, so sequences stored
//! before a member existed keep their order without being rewritten.

use std::sync::Arc;

use arrow::array::builder::{NullBufferBuilder, TimestampMicrosecondBuilder};
use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::compute::is_not_null;
use arrow::compute::kernels::zip::zip;
use arrow::datatypes::{DataType, Field, Fields};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{Error, Result, types};

use crate::column::{Column, Scalar, TextRules};

/// Members that the sequences of an older table may lack.
const REFINEMENTS: [&str; 6] = [
    "command",
    "epoch",
    "record_lsn",
    "rs_id",
    "stream_file",
    "stream_offset",
];

/// The log that positions refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PositionKind {
    Postgres,
    MySql,
    SqlServer,
    /// The same, from a connector that sends `command_id`.
    SqlServerCommands,
    Oracle,
    Maxwell,
    Canal,
    GoldenGate,
    Timestamp,
    Counter,
    ChangeTable,
    DmsSequence,
    DmsFile,
    DmsMessage,
    Delta,
}

/// One member of a sequence. The first three take the log's own values, in order.
#[derive(Clone, Copy, Debug)]
enum Slot {
    Long(&'static str),
    Text(&'static str),
    Time(&'static str),
    Epoch,
    StreamFile,
    StreamOffset,
    Row,
    Rank,
    RecordLsn,
}

impl Slot {
    fn field(self) -> Field {
        let (name, data_type) = match self {
            Self::Long(name) => (name, DataType::Int64),
            Self::Text(name) => (name, DataType::Utf8),
            Self::Time(name) => (name, types::timestamp_utc()),
            Self::Epoch => ("epoch", DataType::Int32),
            Self::StreamFile => ("stream_file", DataType::Utf8),
            Self::StreamOffset => ("stream_offset", DataType::Int64),
            Self::Row => ("row", DataType::Int32),
            Self::Rank => ("rank", DataType::Int32),
            Self::RecordLsn => ("record_lsn", DataType::Int64),
        };
        Field::new(name, data_type, true)
    }
}

impl PositionKind {
    /// The kind of a Debezium connector, if it is supported.
    pub(crate) fn of(connector: &str) -> Option<Self> {
        match connector {
            "postgresql" => Some(Self::Postgres),
            "mysql" | "mariadb" => Some(Self::MySql),
            "sqlserver" | "db2" => Some(Self::SqlServer),
            "oracle" => Some(Self::Oracle),
            _ => None,
        }
    }

    #[rustfmt::skip]
    fn slots(self) -> &'static [Slot] {
        use Slot::{Epoch, Long, Rank, RecordLsn, Row, StreamFile, StreamOffset, Text, Time};
        match self {
            Self::Postgres => &[Epoch, Long("lsn"), Rank, RecordLsn],
            // `row` restarts with each statement, so the stream's order comes first.
            Self::MySql => &[Epoch, Long("file"), Long("pos"), StreamFile, StreamOffset, Row, Rank],
            Self::SqlServer => &[
                Epoch, Text("commit_lsn"), Text("change_lsn"), Long("serial"), StreamFile, StreamOffset, Rank,
            ],
            Self::SqlServerCommands => &[
                Epoch, Text("commit_lsn"), Long("command"), Text("change_lsn"), Long("serial"), StreamFile, StreamOffset, Rank,
            ],
            Self::Oracle => &[
                Epoch, Long("commit_scn"), Long("scn"), Text("rs_id"), Long("ssn"), StreamFile, StreamOffset, Rank,
            ],
            Self::Maxwell => &[
                Epoch, Long("file"), Long("pos"), Long("ts"), Long("xid"), Long("xoffset"),
                StreamFile, StreamOffset, Rank,
            ],
            Self::Canal => &[Long("es"), Long("id"), StreamFile, StreamOffset, Row, Rank],
            Self::GoldenGate => &[Epoch, Long("trail"), Long("rba"), StreamFile, StreamOffset, Rank],
            Self::Timestamp => &[Time("timestamp"), StreamFile, StreamOffset, Rank],
            Self::Counter => &[Long("timestamp"), StreamFile, StreamOffset, Rank],
            Self::ChangeTable => &[
                Epoch, Text("commit_lsn"), Long("command_id"), Text("change_lsn"), Long("serial"), Rank,
            ],
            Self::DmsSequence => &[Text("change_seq")],
            Self::DmsFile => &[Time("commit_time"), Text("file"), Long("row")],
            Self::DmsMessage => &[Time("commit_time"), Time("timestamp"), StreamFile, StreamOffset, Rank],
            Self::Delta => &[Long("_commit_version"), Rank],
        }
    }

    /// Whether several changes of a key can have one position.
    pub(super) fn can_share(self) -> bool {
        self.slots()
            .iter()
            .any(|slot| matches!(slot, Slot::StreamOffset))
    }

    /// Whether positions may be dates that go back.
    pub(crate) fn is_dated(self) -> bool {
        matches!(self, Self::Maxwell | Self::Canal | Self::Counter)
    }

    /// Whether positions are so coarse that changes are expected to share them.
    pub(super) fn is_coarse(self) -> bool {
        matches!(
            self,
            Self::Canal | Self::Timestamp | Self::Counter | Self::DmsMessage
        )
    }

    fn fields(self) -> Fields {
        self.slots().iter().map(|slot| slot.field()).collect()
    }
}

/// The value of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Member<'a> {
    Null,
    Number(i64),
    Text(&'a str),
}

impl From<Option<i64>> for Member<'_> {
    fn from(value: Option<i64>) -> Self {
        value.map_or(Self::Null, Self::Number)
    }
}

impl<'a> From<Option<&'a str>> for Member<'a> {
    fn from(value: Option<&'a str>) -> Self {
        value.map_or(Self::Null, Self::Text)
    }
}

/// The sequence of one event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position<'a> {
    pub(crate) kind: PositionKind,
    pub(crate) epoch: u32,
    /// All NULL if the event has no position.
    pub(super) log: [Member<'a>; 5],
    pub(super) stream: Option<(Option<&'a str>, i64)>,
    pub(super) row: i64,
    /// 1 for the change logged at the position, 0 for what is ordered just before it.
    pub(super) rank: i64,
    /// The LSN of a PostgreSQL change that is ordered at a later one.
    pub(super) record_lsn: Option<i64>,
    pub(super) commit_micros: Option<i64>,
}

impl<'a> Position<'a> {
    pub(super) fn is_known(&self) -> bool {
        self.log.iter().any(|member| *member != Member::Null)
    }

    fn members(&self) -> impl Iterator<Item = (Slot, Member<'a>)> {
        let mut log = self.log.iter().copied();
        self.kind.slots().iter().map(move |slot| {
            let member = match slot {
                Slot::Long(_) | Slot::Text(_) | Slot::Time(_) => log.next().unwrap_or(Member::Null),
                Slot::Epoch => (self.epoch > 0).then_some(i64::from(self.epoch)).into(),
                Slot::StreamFile => self.stream.and_then(|(file, _)| file).into(),
                Slot::StreamOffset => self.stream.map(|(_, offset)| offset).into(),
                Slot::Row => Member::Number(self.row),
                Slot::Rank => Member::Number(self.rank),
                Slot::RecordLsn => self.record_lsn.into(),
            };
            (*slot, member)
        })
    }

    /// The reverse of [`Self::to_json`]. None for a kind that is dated, or a sequence without a log position.
    pub(super) fn from_json(kind: PositionKind, sequence: &'a Value) -> Option<Self> {
        let number = |name: &str| sequence.get(name).and_then(Value::as_i64);
        let text = |name: &str| sequence.get(name).and_then(Value::as_str);
        let mut log = [Member::Null; 5];
        let mut members = log.iter_mut();
        for slot in kind.slots() {
            match slot {
                Slot::Long(name) => *members.next()? = number(name).into(),
                Slot::Text(name) => *members.next()? = text(name).into(),
                Slot::Time(_) => return None,
                _ => {}
            }
        }
        let position = Self {
            kind,
            epoch: u32::try_from(number("epoch").unwrap_or(0)).ok()?,
            log,
            stream: number("stream_offset").map(|offset| (text("stream_file"), offset)),
            row: number("row").unwrap_or(0),
            rank: number("rank").unwrap_or(0),
            record_lsn: number("record_lsn"),
            commit_micros: None,
        };
        position.is_known().then_some(position)
    }

    /// The members that are not NULL, as a JSON object.
    pub(super) fn to_json(self) -> Value {
        let members = self.members().filter_map(|(slot, member)| {
            let value = match member {
                Member::Null => return None,
                Member::Number(number) => Value::from(number),
                Member::Text(text) => Value::from(text),
            };
            Some((slot.field().name().clone(), value))
        });
        Value::Object(members.collect())
    }
}

/// A position that cannot be compared with the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OtherKind;

/// The positions and commit times of a batch.
#[derive(Debug)]
pub(crate) struct Positions {
    kind: PositionKind,
    members: Vec<Column>,
    validity: NullBufferBuilder,
    commit_times: TimestampMicrosecondBuilder,
    first_line: Option<u64>,
}

impl Positions {
    /// A column that starts with `nulls` events without a position.
    pub(crate) fn new(kind: PositionKind, nulls: usize) -> Result<Self> {
        let column = |slot: &Slot| Column::new(slot.field().data_type(), TextRules::default());
        let mut positions = Self {
            kind,
            members: kind.slots().iter().map(column).collect::<Result<_>>()?,
            validity: NullBufferBuilder::new(0),
            commit_times: TimestampMicrosecondBuilder::new().with_data_type(types::timestamp_utc()),
            first_line: None,
        };
        positions.commit_times.append_nulls(nulls);
        (0..nulls).for_each(|_| positions.push_null());
        Ok(positions)
    }

    /// Adds the position of the event in a line.
    pub(crate) fn push(
        &mut self,
        position: Option<&Position<'_>>,
        line: u64,
    ) -> Result<(), OtherKind> {
        self.commit_times
            .append_option(position.and_then(|position| position.commit_micros));
        let Some(position) = position.filter(|position| position.is_known()) else {
            self.push_null();
            return Ok(());
        };
        if position.kind != self.kind {
            return Err(OtherKind);
        }
        let mut fits = true;
        for (column, member) in self.members.iter_mut().zip(position.members()) {
            let value = match member {
                (_, Member::Null) => {
                    column.append_null();
                    continue;
                }
                (Slot::Time(_), Member::Number(micros)) => Scalar::Timestamp {
                    micros,
                    zoned: true,
                },
                (_, Member::Number(number)) => Scalar::Integer(number),
                (_, Member::Text(text)) => Scalar::Text(text),
            };
            fits &= column.append_same(value) || column.append(value).is_ok();
        }
        self.first_line = self.first_line.or(Some(line));
        self.validity.append(fits);
        Ok(())
    }

    fn push_null(&mut self) {
        self.members.iter_mut().for_each(Column::append_null);
        self.validity.append_null();
    }

    /// Line of the first event that has a position.
    pub(crate) fn first_line(&self) -> Option<u64> {
        self.first_line
    }

    pub(crate) fn data_type(&self) -> DataType {
        DataType::Struct(self.kind.fields())
    }

    pub(crate) fn finish(&mut self) -> Result<ArrayRef> {
        let columns = self
            .members
            .iter_mut()
            .map(Column::finish)
            .collect::<Result<_>>()?;
        let positions = StructArray::try_new(self.kind.fields(), columns, self.validity.finish());
        Ok(Arc::new(positions.map_err(failed)?))
    }

    pub(crate) fn finish_commit_times(&mut self) -> ArrayRef {
        Arc::new(self.commit_times.finish())
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to build source positions").with_source(error)
}

fn is_refinement(name: &str) -> bool {
    REFINEMENTS.contains(&name)
}

/// Whether `found` is the `stored` sequence type plus refining members.
pub(crate) fn is_upgrade(stored: &DataType, found: &DataType) -> bool {
    let (DataType::Struct(stored), DataType::Struct(found)) = (stored, found) else {
        return false;
    };
    found
        .iter()
        .filter(|field| !is_refinement(field.name()) || stored.find(field.name()).is_some())
        .eq(stored.iter())
}

/// A derived sequence as it is reported: refining members appear only if they have a value.
#[must_use]
pub fn without_unused_members(mut sequence: Value) -> Value {
    if let Some(members) = sequence.as_object_mut() {
        members.retain(|name, value| !(value.is_null() && is_refinement(name)));
    }
    sequence
}

/// The log's own members of derived sequences, which identify the rows of an append table (R-K7). None for formats
/// that have only a timestamp, whose rows are identified by their offset or file.
///
/// # Errors
/// `INTERNAL` if the column does not hold derived sequences.
pub fn append_identity(positions: &ArrayRef) -> Result<Option<ArrayRef>> {
    let positions = positions.as_struct_opt();
    let positions = positions.ok_or_else(|| Error::internal("expected source positions"))?;
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in positions.fields().iter().zip(positions.columns()) {
        columns.push(
            match (
                field.name().as_str(),
                positions.column_by_name("record_lsn"),
            ) {
                ("timestamp" | "commit_time" | "_commit_version", _) => return Ok(None),
                (name, _) if is_refinement(name) => continue,
                ("lsn", Some(own)) => {
                    zip(&is_not_null(own).map_err(failed)?, own, column).map_err(failed)?
                }
                _ => Arc::clone(column),
            },
        );
        fields.push(Arc::clone(field));
    }
    let identity = StructArray::try_new(fields.into(), columns, positions.nulls().cloned());
    Ok(Some(Arc::new(identity.map_err(failed)?)))
}
