//! The connections that all reads of polled tables share.

use std::sync::{Arc, Mutex, PoisonError};

use tidegate_capture::Address;
use tidegate_change::{Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::rows::Reader;

const CONNECTIONS_MAX: usize = 4;
/// Reads of whole tables leave the other connections to polls.
const FULL_READS_MAX: usize = 2;

pub(super) struct Pool {
    address: Address,
    idle: Mutex<Vec<Reader>>,
    connections: Arc<Semaphore>,
    full_reads: Arc<Semaphore>,
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit> {
    let permit = Arc::clone(semaphore).acquire_owned().await;
    permit.map_err(|e| Error::internal("the connection pool is closed").with_source(e))
}

impl Pool {
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            idle: Mutex::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            full_reads: Arc::new(Semaphore::new(FULL_READS_MAX)),
        }
    }

    /// Waits until another read of all rows may take a connection.
    pub(super) async fn full_read_turn(&self) -> Result<OwnedSemaphorePermit> {
        acquire(&self.full_reads).await
    }

    /// A connection that is not given back is closed.
    pub(super) async fn take(&self) -> Result<(Reader, OwnedSemaphorePermit)> {
        let permit = acquire(&self.connections).await?;
        Ok((self.connection().await?, permit))
    }

    /// An idle or new connection, without a permit.
    pub(super) async fn connection(&self) -> Result<Reader> {
        if let Some(mut reader) = self.take_idle()
            && reader.integers::<1>("SELECT 1").await.is_ok()
        {
            return Ok(reader);
        }
        Reader::open(&self.address).await
    }

    /// Replaces a connection that has failed, under its permit.
    pub(super) async fn reconnect(&self) -> Result<Reader> {
        Reader::open(&self.address).await
    }

    pub(super) fn take_idle(&self) -> Option<Reader> {
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop()
    }

    pub(super) fn give_back(&self, reader: Reader) {
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(reader);
    }
}
