//! Ends a query whose connection was dropped. The server would not notice that before it has a row to send.

use tidegate_capture::Address;
use tidegate_change::Result;
use tokio::sync::watch;

use super::{Connection, literal};

/// The characters of a statement by which it is recognized.
pub(super) const RECOGNIZED_CHARS: usize = 200;

/// What it takes to cancel the queries of one connection.
pub(super) struct Canceller {
    address: Address,
    id: u32,
    /// Makes a run that ends wait for the cancellation.
    _session: watch::Receiver<()>,
}

impl Canceller {
    pub(super) fn new(address: &Address, id: u32) -> Self {
        Self {
            address: address.clone(),
            id,
            _session: address.begin_session(),
        }
    }

    /// After a failover, the id may belong to another session, so the statement must match too.
    async fn cancel(&self, statement: &str) -> Result<()> {
        let mut connection = Connection::open(&self.address).await?;
        connection.canceller = None;
        let sql = format!(
            "SELECT 1 FROM information_schema.processlist WHERE id = {} AND locate({}, info) = 1",
            self.id,
            literal(statement.trim_end())
        );
        if !connection.query(&sql).await?.is_empty() {
            connection.query(&format!("KILL {}", self.id)).await?;
        }
        connection.close().await;
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some((canceller, statement)) = self.canceller.take().zip(self.running.take())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                if let Err(error) = canceller.cancel(&statement).await {
                    tracing::debug!(%error, "failed to cancel an abandoned query");
                }
            });
        }
    }
}
