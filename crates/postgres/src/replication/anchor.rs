//! Recognizes a server that was restored from a disk snapshot, and has since written past our position.
//!
//! It has the same identity and timeline, and an earlier state of the slot. So does a server that merely crashed, but
//! that one delivers the same transactions again.

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::Result;

use super::slot::diverged;
use crate::{Spool, Stream};

/// The last stretch of the log that was read. It has one transaction, at its start, or none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    start: Lsn,
    end: Lsn,
    /// When that transaction committed.
    time_micros: Option<i64>,
}

impl Anchor {
    /// Moves it to the end of a spool, unless that was read before.
    pub fn advance(&mut self, spool: &Spool) {
        if spool.end <= self.end {
            return;
        }
        if let Some(last) = spool.transactions.last() {
            (self.start, self.time_micros) = (last.commit, Some(last.time_micros));
        } else if spool.start > self.end {
            (self.start, self.time_micros) = (spool.start, None);
        }
        self.end = spool.end;
    }

    /// Where to read it again; none if the slot's `confirmed` position shows that the server has all of it.
    #[must_use]
    pub fn unconfirmed(&self, confirmed: Lsn) -> Option<Lsn> {
        (confirmed < self.end).then(|| self.start.max(confirmed))
    }

    /// Reads it from a stream that starts at [`Self::unconfirmed`].
    ///
    /// # Errors
    /// `SOURCE_RESET` if the transactions differ, or an error of the stream.
    pub async fn check(&self, mut stream: Stream) -> Result<()> {
        let time = self.time_micros.filter(|_| stream.position == self.start);
        let mut expected = time.map(|time| (self.start, time));
        while stream.position < self.end {
            stream.ready(Some(self.end)).await;
            let transactions = stream.cut().await?.transactions;
            for own in transactions.iter().filter(|own| own.commit < self.end) {
                if expected.take() != Some((own.commit, own.time_micros)) {
                    return Err(diverged());
                }
            }
        }
        match expected {
            Some(_) => Err(diverged()),
            None => stream.close().await,
        }
    }
}
