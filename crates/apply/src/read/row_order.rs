//! Numbers the rows of an append table in the source's order, so that a table that reads them can break its ties (R-T7).
//!
//! A batch takes its numbers from a counter of the table, so its rows follow those of all earlier batches. Within the batch, a
//! number follows from the file and the record, and tasks need not agree on anything else. If the counter is 100, the first
//! record of the second file gets 100 + 2³². Rows without an order share one number.

use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use serde::{Deserialize, Serialize};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::TableMode;
use tidegate_change::{Error, Result};
use tidegate_delta::Domain;
use tidegate_delta::actions::DomainMetadata;
use tidegate_merge::EventArrival;

use crate::work::Work;

/// The bits of a number that count the records of one file.
const RECORD_BITS: u32 = 32;

/// The content of [`Domain::RowOrder`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct OrderCounter {
    pub(crate) next: i64,
}

impl OrderCounter {
    /// None unless the table stores the order of its rows.
    pub(crate) fn of(work: &Work) -> Result<Option<Self>> {
        let is_stored = work.keeps_order && work.resolved.spec.mode == TableMode::Append;
        let counter = (is_stored && !is_on(Mutant::StoresNoOrder))
            .then(|| work.snapshot.domain(Domain::RowOrder));
        counter.transpose()
    }

    /// The domain after so many numbers were taken.
    pub(crate) fn advanced(self, count: i64) -> Result<DomainMetadata> {
        let next = self.next.saturating_add(count);
        DomainMetadata::of(Domain::RowOrder, &Self { next })
    }
}

/// The least and the greatest rank of the events that have a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RankSpan(u64, u64);

impl RankSpan {
    /// The span that also covers a rank, of which 0 stands for none.
    pub(crate) fn with(span: Option<Self>, rank: u64) -> Option<Self> {
        Self::join(span, (rank > 0).then_some(Self(rank, rank)))
    }

    pub(crate) fn join(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        let spans = first.into_iter().chain(second);
        spans.reduce(|a, b| Self(a.0.min(b.0), a.1.max(b.1)))
    }
}

/// How the rows of one batch get their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowNumbering {
    first: i64,
    pub(crate) order: InputOrder,
    sources: u32,
    ranks: Option<RankSpan>,
}

impl RowNumbering {
    /// None unless the table stores the order of its rows.
    pub(crate) fn of(work: &Work) -> Result<Option<Self>> {
        Ok(OrderCounter::of(work)?.map(|counter| Self {
            first: counter.next,
            order: work.input_order,
            sources: u32::try_from(work.sources.len()).unwrap_or(u32::MAX),
            ranks: None,
        }))
    }

    pub(crate) fn with_ranks(self, ranks: Option<RankSpan>) -> Self {
        Self { ranks, ..self }
    }

    /// An event's distance from the first number.
    fn offset(self, (rank, source, record): EventArrival) -> i64 {
        let offset = match (self.order, self.ranks) {
            (InputOrder::Ordered | InputOrder::Overtaken, _) => {
                (u64::from(source) << RECORD_BITS) + record
            }
            (InputOrder::Numbered, Some(RankSpan(least, _))) => (rank + 1).saturating_sub(least),
            _ => 0,
        };
        i64::try_from(offset).unwrap_or(i64::MAX)
    }

    /// The counter after the batch.
    pub(crate) fn domain(self) -> Result<DomainMetadata> {
        let greatest = self.ranks.map_or(0, |RankSpan(_, greatest)| greatest);
        let end = self.offset((greatest, self.sources, 0)).saturating_add(1);
        OrderCounter { next: self.first }.advanced(end)
    }

    /// The rows with the numbers of their events in the last column.
    pub(crate) fn numbered(
        self,
        rows: &RecordBatch,
        events: impl Iterator<Item = EventArrival>,
    ) -> Result<RecordBatch> {
        let numbers = events.map(|event| self.first.saturating_add(self.offset(event)));
        let mut columns = rows.columns().to_vec();
        columns.pop();
        columns.push(Arc::new(Int64Array::from_iter_values(numbers)));
        RecordBatch::try_new(rows.schema(), columns)
            .map_err(|e| Error::internal("failed to number rows").with_source(e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_the_order_of_the_input_and_stay_below_the_next_batch() {
        let numbering = |order| RowNumbering {
            first: 100,
            order,
            sources: 2,
            ranks: [0, 9, 7].into_iter().fold(None, RankSpan::with),
        };
        let offsets =
            |order| [(0, 0, 5), (7, 1, 0), (9, 1, 1)].map(|event| numbering(order).offset(event));
        assert_eq!(offsets(InputOrder::Ordered), [5, 1 << 32, (1 << 32) + 1]);
        assert_eq!(offsets(InputOrder::Numbered), [0, 1, 3]);
        assert_eq!(offsets(InputOrder::Unordered), [0, 0, 0]);
        let domain = numbering(InputOrder::Numbered).domain().unwrap();
        assert_eq!(domain.configuration, r#"{"next":104}"#);
    }
}
