//! The bytes that a server has sent, read in few system calls.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use tidegate_change::Result;
use tokio::io::AsyncReadExt;

use super::{Socket, sleep};
use crate::Dialect;

const READ_BYTES: usize = 256 << 10;
/// A response for which a reader has waited this often is a stream.
const WAITS_MAX: u32 = 16;
const PAUSE: Duration = Duration::from_millis(1);
/// A stream that sent less than [`READ_BYTES`] between two pauses is too slow to fill the socket in a longer one.
const SLOW_PAUSE: Duration = Duration::from_millis(4);

/// Unread input. A server streams rows and changes in small writes, and waking for each costs more than decoding it. So
/// a reader that has drained a stream pauses, and lets the socket fill.
#[derive(Debug, Default)]
pub struct Input {
    bytes: BytesMut,
    /// How often the socket was empty since the last request.
    waits: u32,
    /// The bytes that were read since the last pause.
    burst: usize,
    /// Counts the bytes that are read.
    pub counter: Option<Arc<AtomicU64>>,
}

impl Input {
    /// Notes a request, whose response is awaited without a pause.
    pub fn expect_response(&mut self) {
        self.waits = 0;
    }

    /// Waits for more input. Cancelling it loses nothing.
    ///
    /// # Errors
    /// `UNAVAILABLE`.
    pub async fn fill(&mut self, socket: &mut Box<dyn Socket>, dialect: Dialect) -> Result<()> {
        if self.bytes.capacity() - self.bytes.len() < READ_BYTES / 4 {
            self.bytes.reserve(READ_BYTES);
        }
        let read = match socket.read_buf(&mut self.bytes).now_or_never() {
            Some(read) => read,
            None => {
                self.waits = self.waits.saturating_add(1);
                if self.waits > WAITS_MAX {
                    let is_slow = std::mem::take(&mut self.burst) < READ_BYTES;
                    sleep(if is_slow { SLOW_PAUSE } else { PAUSE }).await;
                }
                socket.read_buf(&mut self.bytes).await
            }
        };
        match read {
            Ok(0) => Err(dialect.broken("the server closed it")),
            Ok(bytes) => {
                self.burst += bytes;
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
