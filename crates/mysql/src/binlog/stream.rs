//! Receives the binlog in the background.

use std::path::PathBuf;
use std::time::Duration;

use bytes::BufMut;
use tidegate_capture::{Address, Dialect, Lsn};
use tidegate_change::{Code, Error, Result};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::bookmark::{Bookmark, History};
use super::spool::{Spool, Spooler};
use crate::wire::{Connection, is_end, malformed};

const DUMP_GTID: u8 = 0x1e;
/// Asks for checksums, and for a heartbeat every five seconds.
const SETTINGS: &str = "SET @source_binlog_checksum = @@global.binlog_checksum, @source_heartbeat_period = 5000000000, \
    @master_binlog_checksum = @@global.binlog_checksum, @master_heartbeat_period = 5000000000";
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// An open stream of the binlog. Dropping it closes the connection.
#[derive(Debug)]
pub struct Stream {
    cuts: mpsc::UnboundedSender<oneshot::Sender<Spool>>,
    /// How far the spool reaches, and whether it is full.
    progress: watch::Receiver<(Lsn, bool)>,
    task: JoinSet<Result<()>>,
    /// Where the next spool starts.
    pub position: Lsn,
}

fn ended() -> Error {
    Error::new(Code::Unavailable, "MySQL ended the binlog stream")
}

impl Stream {
    /// Starts after a bookmark. The server ends any other stream with the same `server_id`. A spool is full at
    /// `events_max` events of rows.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn start(
        address: &Address,
        server_id: u32,
        (history, start): (&History, Bookmark),
        directory: PathBuf,
        events_max: usize,
    ) -> Result<Self> {
        let mut connection = Connection::open(address).await?;
        connection.query(SETTINGS).await?;
        let (skipped, mut request) = (start.skipped(history).encode(), Vec::new());
        // No flags, no file name, and the offset of a file's first event.
        request.put_u16_le(0);
        request.put_u32_le(server_id);
        request.put_u32_le(0);
        request.put_u64_le(4);
        request.put_u32_le(skipped.len() as u32);
        request.extend(skipped);
        connection.command(DUMP_GTID, &request).await?;
        let position = start.position();
        let ((cuts, inbox), (publisher, progress)) =
            (mpsc::unbounded_channel(), watch::channel((position, false)));
        let mut task = JoinSet::new();
        task.spawn(receive(
            connection,
            Spooler::new(start, directory, events_max),
            inbox,
            publisher,
        ));
        Ok(Self {
            cuts,
            progress,
            task,
            position,
        })
    }

    /// Waits until the spool is full, has reached `until`, or the stream has failed.
    pub async fn ready(&mut self, until: Option<Lsn>) {
        let is_ready =
            |(end, is_full): &(Lsn, bool)| *is_full || until.is_some_and(|at| *end >= at);
        // The next cut reports a failure.
        let _ = self.progress.wait_for(is_ready).await;
    }

    /// Takes what has arrived, after waiting for the end of the current transaction.
    ///
    /// # Errors
    /// Whatever ended the stream.
    pub async fn cut(&mut self) -> Result<Spool> {
        let (sender, reply) = oneshot::channel();
        if self.cuts.send(sender).is_ok()
            && let Ok(spool) = reply.await
        {
            self.position = spool.end.position();
            return Ok(spool);
        }
        let joined = self.task.join_next().await.ok_or_else(ended)?;
        joined.map_err(|e| Error::internal("the binlog stream panicked").with_source(e))??;
        Err(ended())
    }
}

async fn receive(
    mut connection: Connection,
    mut spooler: Spooler,
    mut inbox: mpsc::UnboundedReceiver<oneshot::Sender<Spool>>,
    progress: watch::Sender<(Lsn, bool)>,
) -> Result<()> {
    let mut cut: Option<oneshot::Sender<Spool>> = None;
    let silence = || Box::pin(Dialect::Mysql.within(SILENCE_MAX, std::future::pending()));
    let mut deadline = silence();
    loop {
        if let Some(reply) = cut.take_if(|_| !spooler.is_in_transaction()) {
            if spooler.spool.is_full {
                deadline = silence();
            }
            progress.send_replace((spooler.position, false));
            // A caller that gave up is about to drop the stream.
            let _ = reply.send(spooler.cut());
        }
        let is_full = spooler.spool.is_full;
        if !is_full && let Some(message) = connection.buffered()? {
            match message.split_first() {
                Some((0, event)) => spooler.accept(event)?,
                _ if is_end(&message) => return Err(ended()),
                _ => return Err(malformed("binlog packet")),
            }
            continue;
        }
        progress.send_replace((spooler.position, is_full));
        tokio::select! {
            biased;
            request = inbox.recv() => match request {
                Some(reply) => cut = Some(reply),
                None => return Ok(()),
            },
            filled = connection.fill(), if !is_full => {
                filled?;
                deadline = silence();
            }
            timed_out = &mut deadline, if !is_full => return timed_out,
        }
    }
}
