//! The bytes that a server has sent, and that are not decoded yet.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use tidegate_change::Result;
use tokio::io::AsyncReadExt;

use super::Socket;
use crate::Dialect;

const READ_BYTES: usize = 256 << 10;

/// Unread input.
#[derive(Debug, Default)]
pub struct Input {
    bytes: BytesMut,
    /// Counts the bytes that are read.
    pub counter: Option<Arc<AtomicU64>>,
}

impl Input {
    /// Waits for more input. Cancelling it loses nothing.
    ///
    /// # Errors
    /// `UNAVAILABLE`.
    pub async fn fill(&mut self, socket: &mut Box<dyn Socket>, dialect: Dialect) -> Result<()> {
        if self.bytes.capacity() - self.bytes.len() < READ_BYTES / 4 {
            self.bytes.reserve(READ_BYTES);
        }
        match socket.read_buf(&mut self.bytes).await {
            Ok(0) => Err(dialect.broken("the server closed it")),
            Ok(bytes) => {
                if let Some(counter) = &self.counter {
                    counter.fetch_add(bytes as u64, Ordering::Relaxed);
                }
                Ok(())
            }
            Err(error) => Err(dialect.broken(error)),
        }
    }
}

impl Deref for Input {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.bytes
    }
}

impl DerefMut for Input {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }
}
