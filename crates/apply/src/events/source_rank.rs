//! Where an event stands in its source's log, which breaks ties within a batch whatever the order of its files (R-T7).

use arrow::array::{Array, AsArray, StructArray};
use arrow::datatypes::Int64Type;
use tidegate_change::SourceBatch;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::SourceFormat;

/// The Kafka offset of an event or, without one, the leading members of its log position. It is zero if the event has
/// neither. Equal ranks leave the order to files and records. A change of DMS has rank 1, so that it follows the full
/// load, although `20260501-100000000.csv` sorts before `LOAD00000001.csv`.
///
/// The offset comes first because a tombstone has no log position. The lowest bit marks an *undated* delete, which has
/// no sequence until `merge::undated` gives it that of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceRank(pub(super) u64);

/// Set in the rank of an offset, so that a topic follows the exports in its batch.
const IS_OFFSET: u64 = 1 << 63;

impl SourceRank {
    /// The ranks of some events of a batch. Empty if no event has one.
    pub(crate) fn of_events(
        batch: &SourceBatch,
        format: SourceFormat,
        events: &[u32],
    ) -> Vec<Self> {
        let offsets = batch.origin.offsets.as_ref();
        let positions = batch.position.as_ref().and_then(|own| own.as_struct_opt());
        let is_change = |event: usize| batch.operations[event] != SourceOperation::Copy;
        let log: Option<LogNumber<'_>> = match format {
            SourceFormat::Dms => Some(Box::new(move |event| Some(i64::from(is_change(event))))),
            _ => positions.and_then(log_number),
        };
        if offsets.is_none() && log.is_none() {
            return Vec::new();
        }
        let rank = |event: &u32| {
            let event = *event as usize;
            let shifted = |number: i64| number.clamp(0, i64::MAX >> 1).unsigned_abs() << 1;
            match offsets.and_then(|offsets| offsets[event]) {
                Some(offset) => Self(IS_OFFSET | shifted(offset)),
                None => Self(log.as_ref().and_then(|log| log(event)).map_or(0, shifted)),
            }
        };
        events.iter().map(rank).collect()
    }

    /// The ranks of some rows of a query: their numbers plus one. Empty if they have no numbers.
    pub(crate) fn of_numbers(batch: &SourceBatch, events: &[u32]) -> Vec<Self> {
        let Some(numbers) = &batch.origin.numbers else {
            return Vec::new();
        };
        let rank = |event: &u32| {
            let number = numbers
                .is_valid(*event as usize)
                .then(|| numbers.value(*event as usize));
            Self(number.map_or(0, |number| {
                (number.clamp(0, i64::MAX - 1).unsigned_abs() + 1) << 1
            }))
        };
        events.iter().map(rank).collect()
    }

    /// The number by which ranks compare.
    pub(crate) fn order(self) -> u64 {
        self.0 >> 1
    }

    pub(crate) fn is_undated(self) -> bool {
        self.0 & 1 == 1
    }

    pub(crate) fn set_undated(&mut self, is_undated: bool) {
        self.0 = (self.0 & !1) | u64::from(is_undated);
    }
}

type LogNumber<'a> = Box<dyn Fn(usize) -> Option<i64> + 'a>;

/// A number that never falls between two changes of a key. Positions that are mere dates have none, and neither do the
/// members that restart within a transaction count.
fn log_number(positions: &StructArray) -> Option<LogNumber<'_>> {
    let long = |name| {
        positions
            .column_by_name(name)?
            .as_primitive_opt::<Int64Type>()
    };
    if let Some(counter) = long("lsn").or_else(|| long("commit_scn")) {
        return Some(Box::new(move |event| {
            counter.is_valid(event).then(|| counter.value(event))
        }));
    }
    let in_file = long("file").zip(long("pos"));
    if let Some((file, offset)) = in_file.or_else(|| long("trail").zip(long("rba"))) {
        return Some(Box::new(move |event| {
            let start = file
                .is_valid(event)
                .then(|| file.value(event).saturating_mul(1 << 36));
            Some(start?.saturating_add(offset.value(event)))
        }));
    }
    let lsns = positions
        .column_by_name("commit_lsn")?
        .as_string_opt::<i32>()?;
    Some(Box::new(move |event| {
        let lsn = lsns.is_valid(event).then(|| lsns.value(event))?;
        let digits = lsn.chars().filter_map(|digit| digit.to_digit(16)).take(15);
        Some(digits.fold(0, |number, digit| number * 16 + i64::from(digit)))
    }))
}
