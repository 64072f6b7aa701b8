//! Keeps the record of a batch current while it passes the entrance.

use std::sync::Arc;

use tidegate_apply::{BatchObserver, BatchProgress};
use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_cluster::BatchRequest;
use tidegate_cluster::metadata::Standing;

use crate::batches::{BatchRecord, BatchStatus, Runner, Taken, unknown};
use crate::embedded::TableEngine;

/// The record of one table's part of a batch. A dry run has none.
pub(crate) struct Tracked<'a> {
    embedded: &'a TableEngine,
    record: Option<Taken>,
}

impl<'a> Tracked<'a> {
    /// Lists the batch as queued. If it is already listed, the caller that listed it records its result.
    pub(crate) fn new(embedded: &'a TableEngine, request: &mut BatchRequest) -> Self {
        let table = request.table_id.clone().filter(|_| !request.dry_run);
        let record = table.and_then(|table| {
            let record = BatchRecord::of(request, table, embedded.coordinator.context().run());
            // The coordinator reports an id that is in use with other content.
            embedded.entrance.records.take(record, usize::MAX).ok()
        });
        if let (Some(Taken::New(record)), None) = (&record, &request.observer) {
            request.observer = Some(Arc::clone(record) as Arc<dyn BatchObserver>);
        }
        Self { embedded, record }
    }

    /// Lists the batch as running.
    pub(crate) fn start(&self) {
        if let Some(Taken::New(record) | Taken::Running(record)) = &self.record {
            record.observe(BatchProgress::default());
        }
    }

    /// Records the outcome. A committed batch is listed from its table's log from now on.
    pub(crate) fn finish(mut self, request: &BatchRequest, result: &Result<BatchResult>) {
        let Some(Taken::New(record)) = self.record.take() else {
            return;
        };
        match result {
            Ok(result) => {
                record.set(BatchStatus::Succeeded(Arc::new(result.clone())));
                self.embedded.entrance.records.forget(&record);
            }
            Err(error) => {
                let copy = error.duplicate();
                match self.may_have_committed(&record, request) {
                    true => self.fail(&record, unknown(copy)),
                    false => self.fail(&record, copy),
                }
            }
        }
    }

    fn may_have_committed(&self, record: &BatchRecord, request: &BatchRequest) -> bool {
        let member = self.embedded.member();
        let state = member.state();
        state.tables.get(&record.table_id).is_some_and(|table| {
            let runner = Runner::of(table, &record.batch_id, member.node());
            matches!(table.standing(&request.key), Standing::Final { .. })
                || runner.is_some_and(|runner| runner.is_prepared)
        })
    }

    fn fail(&self, record: &Arc<BatchRecord>, error: Error) {
        let now_ms = self.embedded.options.clock.now_ms();
        record.set(BatchStatus::of(Err(error), now_ms));
        self.embedded.entrance.records.end(record);
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        if let Some(Taken::New(record)) = self.record.take() {
            let error = Error::new(Code::Cancelled, "the batch was interrupted");
            self.fail(&record, unknown(error));
        }
    }
}
