//! Concurrent tasks within one phase.

use tidegate_change::Error;
use tokio::task::JoinSet;
use tracing::Instrument;

/// Starts work that goes on while its caller does other things without a pause.
///
/// A thread of the runtime keeps for itself what was spawned last: with an empty task behind it, others may take it.
pub(crate) fn start<T: Send + 'static>(
    tasks: &mut JoinSet<T>,
    work: impl Future<Output = T> + Send + 'static,
) {
    tasks.spawn(work.in_current_span());
    tokio::spawn(async {});
}

/// A part of the batch that ran beside others ended without result.
pub(crate) fn died(error: tokio::task::JoinError) -> Error {
    Error::internal("a part of the batch died").with_source(error)
}
