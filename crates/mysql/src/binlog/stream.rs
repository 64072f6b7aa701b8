//! Receives the binlog in the background.

use std::path::PathBuf;
use std::time::Duration;

use tidegate_capture::{Address, DatabaseError, Dialect, Lsn, SpoolLimits, SpooledChanges};
use tidegate_change::{Code, Error, Result};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::bookmark::{Bookmark, History, diverged, executed};
use super::files;
use super::replica::Replica;
use super::spool::{Spool, Spooler};
use crate::wire::{BINLOG_FAILURE, Connection, is_end, malformed};

const SILENCE_MAX: Duration = Duration::from_secs(120);

/// An open stream of the binlog. Dropping it closes the connection.
#[derive(Debug)]
pub struct Stream {
    cuts: mpsc::UnboundedSender<oneshot::Sender<Spool>>,
    /// How far the spool reaches, whether it is full, and its number of transactions.
    progress: watch::Receiver<(Lsn, bool, u64)>,
    task: JoinSet<Result<()>>,
    /// Where the next spool starts.
    pub position: Lsn,
    /// What that spool has so far.
    pub spooled: SpooledChanges,
}

fn ended() -> Error {
    Error::new(Code::Unavailable, "MySQL ended the binlog stream")
}

impl Stream {
    /// Starts after a bookmark. The server ends any other stream with the same `server_id`. The limits count
    /// events of rows.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn start(
        address: &Address,
        server_id: u32,
        (history, start): (&History, Bookmark),
        directory: PathBuf,
        limits: SpoolLimits,
    ) -> Result<Self> {
        let replica = Replica {
            address: address.clone(),
            server_id,
        };
        let skipped = start.skipped(history);
        let position = start.position();
        let first = skipped
            .first_gap()
            .map_or(position, |gap| Lsn(gap.number.cast_signed()));
        let in_file = start.in_file(first);
        let connection = match &in_file {
            Some((file, offset)) => replica.request_file(file, *offset).await?,
            None => replica.request_gtids(&skipped).await?,
        };
        let mut spooler = Spooler::new(start, directory, limits);
        spooler.is_unconfirmed = in_file.is_some() && first < position;
        let ((cuts, inbox), (publisher, progress)) = (
            mpsc::unbounded_channel(),
            watch::channel((position, false, 0)),
        );
        let spooled = spooler.spooled.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let ended = receive(&replica, connection, &mut spooler, inbox, publisher).await;
            // In other files of the same name, the offset is seldom that of an event.
            let is_misplaced = |error: &Error| {
                error.code() == Code::InvalidRecord
                    || DatabaseError::has_number(error, &[BINLOG_FAILURE])
            };
            ended.map_err(
                |error| match spooler.is_unconfirmed && is_misplaced(&error) {
                    true => diverged().with_source(error),
                    false => error,
                },
            )
        });
        Ok(Self {
            cuts,
            progress,
            task,
            spooled,
            position,
        })
    }

    /// Waits until the spool is full, has reached `until`, or the stream has failed.
    pub async fn ready(&mut self, until: Option<Lsn>) {
        let is_ready =
            |(end, is_full, _): &(Lsn, bool, u64)| *is_full || until.is_some_and(|at| *end >= at);
        // The next cut reports a failure.
        let _ = self.progress.wait_for(is_ready).await;
    }

    /// Whether queries see every transaction before its position.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn is_visible(&self, connection: &mut Connection) -> Result<bool> {
        let (_, _, later) = *self.progress.borrow();
        match files::is_in_file(self.position) {
            true => files::is_committed(connection, self.position, later).await,
            false => Ok(executed(connection, Some(self.position)).await? >= self.position),
        }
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

/// Continues with the next file if the server failed at an event that a crash left unfinished. Returns any other error.
async fn skip_partial_event(
    replica: &Replica,
    spooler: &mut Spooler,
    error: Error,
) -> Result<Connection> {
    let is_partial = matches!(
        DatabaseError::of(&error),
        Some(DatabaseError::Mysql {
            is_partial_event: true,
            ..
        })
    );
    // An unconfirmed offset may not be that of an event, which causes the same error.
    if is_partial
        && !spooler.is_unconfirmed
        && let Some(next) = spooler.offset.map(files::next_file)
        && let Some((file, offset)) = spooler.spool.end.in_file(next)
        && next <= replica.end_of_files().await?
    {
        spooler.abandon_file()?;
        return replica.request_file(&file, offset).await;
    }
    Err(error)
}

async fn receive(
    replica: &Replica,
    mut connection: Connection,
    spooler: &mut Spooler,
    mut inbox: mpsc::UnboundedReceiver<oneshot::Sender<Spool>>,
    progress: watch::Sender<(Lsn, bool, u64)>,
) -> Result<()> {
    let mut cut: Option<oneshot::Sender<Spool>> = None;
    let silence = || Box::pin(Dialect::Mysql.within(SILENCE_MAX, std::future::pending()));
    let mut deadline = silence();
    loop {
        if let Some(reply) = cut.take_if(|_| !spooler.is_in_transaction()) {
            if spooler.spool.is_full {
                deadline = silence();
            }
            progress.send_replace((spooler.position, false, 0));
            // A caller that gave up is about to drop the stream.
            let _ = reply.send(spooler.cut());
        }
        let is_full = spooler.spool.is_full;
        if !is_full && let Some(received) = connection.buffered().transpose() {
            let message = match received {
                Ok(message) => message,
                Err(error) => {
                    connection = Box::pin(skip_partial_event(replica, spooler, error)).await?;
                    continue;
                }
            };
            match message.split_first() {
                Some((0, event)) => spooler.accept(event)?,
                _ if is_end(&message) => return Err(ended()),
                _ => return Err(malformed("binlog packet")),
            }
            continue;
        }
        progress.send_replace((spooler.position, is_full, spooler.spool.transactions));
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
