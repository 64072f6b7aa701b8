//! Runs copies and comparisons in the background, and hands their chunks to the loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Error, Result};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::driver::Driver;
use super::members::MirrorName;
use super::source::{Database, Span, TableCopy};
use super::state::Phase;
use super::target::{Comparer, Status, Target};
use crate::rows::superseded::Superseded;
use crate::{Chunk, Lsn};

struct Running {
    chunks: mpsc::Receiver<Result<Chunk>>,
    /// A chunk that waits for the stream to pass the end of its read.
    held: Option<(Lsn, Chunk)>,
    /// Whether it keeps a lock on its table from start to end.
    is_exact: bool,
    /// Dropping it stops the read.
    _task: JoinSet<()>,
}

#[derive(Default)]
pub(super) struct Reads {
    running: BTreeMap<String, Running>,
    /// The chunks so far of each atomic copy.
    gathered: BTreeMap<String, Chunk>,
    /// Corrections that wait for the stream to pass the end of their read, so that no table is ahead of it.
    finished: BTreeMap<String, (Lsn, Chunk)>,
    /// The members whose copies are committed together, each with its last chunk once that was read.
    joint: BTreeMap<String, Option<Chunk>>,
    /// For each table with history that is being compared.
    pub(super) superseded: BTreeMap<String, Superseded>,
    /// The tables that this run has warned of generated values from later rows. Each warning is a commit.
    pub(super) warned: BTreeSet<String>,
    has_chunk: Arc<Notify>,
}

/// All rows of a read, as one chunk of corrections.
async fn compare(mut copy: Box<dyn TableCopy>, comparer: Comparer) -> Result<Chunk> {
    let mut all = copy.read_to_end().await?;
    copy.close().await;
    all.files = comparer(all.files).await?;
    Ok(all)
}

impl Reads {
    pub(super) fn cancel(&mut self, table: &str) {
        self.running.remove(table);
        self.gathered.remove(table);
        self.finished.remove(table);
        self.joint.remove(table);
        self.superseded.remove(table);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.finished.is_empty() && self.joint.is_empty()
    }

    pub(super) fn is_running(&self, table: &str) -> bool {
        self.running.contains_key(table) || self.is_joint(table)
    }

    pub(super) fn join(&mut self, member: &str) {
        self.joint.insert(member.to_owned(), None);
    }

    pub(super) fn is_joint(&self, member: &str) -> bool {
        self.joint.contains_key(member)
    }

    /// Whether a member's joint copy has been read to its end.
    pub(super) fn has_ended(&self, member: &str) -> bool {
        self.joint.get(member).is_some_and(Option::is_some)
    }

    /// The tables with a joint copy that has ended.
    pub(super) fn joint_tables(&self) -> BTreeSet<String> {
        let ended = self.joint.iter().filter(|(_, last)| last.is_some());
        ended
            .map(|(name, _)| MirrorName::parse(name).table.to_owned())
            .collect()
    }

    /// The last chunks of a table's joint copies.
    pub(super) fn take_ended(&mut self, table: &str) -> Vec<(String, Chunk)> {
        let members = self.joint.iter_mut();
        let members = members.filter(|(name, _)| MirrorName::parse(name).table == table);
        members
            .filter_map(|(name, last)| Some((name.clone(), last.take()?)))
            .collect()
    }

    /// The positions that corrections wait for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Lsn> {
        let held = self.running.values().filter_map(|read| read.held.as_ref());
        self.finished.values().chain(held).map(|(until, _)| *until)
    }

    /// Waits until a chunk may be ready.
    pub(super) async fn ready(&self) {
        if self
            .running
            .values()
            .all(|read| read.chunks.is_empty() || read.held.is_some())
        {
            self.has_chunk.notified().await;
        }
    }

    /// Keeps a chunk of an atomic copy. Returns all its files after the last.
    pub(super) fn gather(&mut self, table: &str, chunk: &mut Chunk) {
        let all = self.gathered.entry(table.to_owned()).or_default();
        all.files.append(&mut chunk.files);
        all.remote.append(&mut chunk.remote);
        if chunk.is_last {
            let all = self.gathered.remove(table).unwrap_or_default();
            (chunk.files, chunk.remote) = (all.files, all.remote);
        }
    }

    /// Starts a copy, which reads one chunk ahead of the one that is being committed, or else a comparison.
    pub(super) fn spawn(
        &mut self,
        table: &str,
        mut copy: Box<dyn TableCopy>,
        is_exact: bool,
        comparer: Option<Comparer>,
    ) {
        let ((sender, chunks), has_chunk) = (mpsc::channel(1), Arc::clone(&self.has_chunk));
        let mut task = JoinSet::new();
        task.spawn(
            async move {
                if let Some(comparer) = comparer {
                    if sender.send(compare(copy, comparer).await).await.is_ok() {
                        has_chunk.notify_one();
                    }
                    return;
                }
                while let Ok(permit) = sender.reserve().await {
                    let chunk = copy.next_chunk().await;
                    let continues = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
                    permit.send(chunk);
                    has_chunk.notify_one();
                    if !continues {
                        break;
                    }
                }
                copy.close().await;
            }
            .in_current_span(),
        );
        let running = Running {
            chunks,
            is_exact,
            held: None,
            _task: task,
        };
        self.running.insert(table.to_owned(), running);
    }

    /// Holds the new chunks until the stream has passed the statements that preceded them. Rows are read by name, and
    /// only a statement shows that a name has passed to an equal table or column, whose values may be hidden.
    async fn receive_after_statements(
        &mut self,
        database: &mut impl Database,
        streamed: Lsn,
    ) -> Result<BTreeMap<String, Result<Chunk>>> {
        let mut due = BTreeMap::new();
        let received = self.receive();
        let end = if received.is_empty() {
            streamed
        } else {
            database.mark().await?
        };
        for (table, chunk) in received {
            match (chunk, self.running.get_mut(&table)) {
                (Ok(chunk), Some(read)) => read.held = Some((end, chunk)),
                (chunk, _) => drop(due.insert(table, chunk)),
            }
        }
        for (table, read) in &mut self.running {
            if let Some((_, chunk)) = read.held.take_if(|(until, _)| *until <= streamed) {
                due.insert(table.clone(), Ok(chunk));
            }
        }
        Ok(due)
    }

    fn receive(&mut self) -> BTreeMap<String, Result<Chunk>> {
        let free = self
            .running
            .iter_mut()
            .filter(|(_, running)| running.held.is_none());
        let chunks = free.filter_map(|(table, running)| {
            let chunk = match running.chunks.try_recv() {
                Err(mpsc::error::TryRecvError::Empty) => return None,
                chunk => chunk.unwrap_or_else(|_| Err(Error::internal("a copy panicked"))),
            };
            Some((table.clone(), chunk))
        });
        chunks.collect()
    }
}

impl<D: Database> Driver<'_, D> {
    /// Whether another read may start.
    pub(super) fn has_room(&self) -> bool {
        self.reads.running.len() < self.target.options().reads_max
    }

    /// The chunks that can be committed with a span, by table.
    pub(super) async fn take_chunks(
        &mut self,
        span: Span,
    ) -> Result<BTreeMap<String, Result<Chunk>>> {
        let (mirrors, reads) = (&D::capture(self.target).tables, &mut self.reads);
        reads.running.retain(|table, _| mirrors.contains_key(table));
        reads
            .finished
            .retain(|table, _| mirrors.contains_key(table));
        reads
            .gathered
            .retain(|table, _| mirrors.contains_key(table));
        reads.joint.retain(|table, _| mirrors.contains_key(table));
        reads
            .superseded
            .retain(|table, _| mirrors.contains_key(table));
        let mut chunks = BTreeMap::new();
        // A guarded copy must not commit what it read after a truncate that the stream has yet to show.
        let guards = &D::capture(self.target).guards;
        let is_guarded = reads.running.keys().any(|table| guards.contains_key(table));
        let is_holding = reads.running.values().any(|read| read.held.is_some());
        let received = match D::HAS_LOG && (D::LOGS_STATEMENTS || is_guarded || is_holding) {
            true => {
                reads
                    .receive_after_statements(&mut self.database, span.end)
                    .await?
            }
            false => reads.receive(),
        };
        for (table, chunk) in received {
            let mirror = mirrors.get(&table);
            let may_wait = D::HAS_LOG
                && mirror
                    .is_some_and(|own| own.phase() == Phase::Comparing && !own.awaits_snapshot());
            match chunk {
                Ok(chunk) if chunk.is_last && reads.is_joint(&table) => {
                    reads.running.remove(&table);
                    reads.joint.insert(table, Some(chunk));
                }
                // Also without corrections: a row may have moved from an unread range into a read one.
                Ok(chunk) if may_wait => {
                    reads.running.remove(&table);
                    reads
                        .finished
                        .insert(table, (self.database.mark().await?, chunk));
                }
                chunk => drop(chunks.insert(table, chunk)),
            }
        }
        let is_due = |table: &String, (until, _): &mut (Lsn, Chunk)| {
            let follows = mirrors.get(table).is_some_and(|own| own.next >= span.start);
            follows && *until <= span.end && self.target.is_due(table)
        };
        let due = reads.finished.extract_if(.., is_due);
        chunks.extend(due.map(|(table, (_, chunk))| (table, Ok(chunk))));
        Ok(chunks)
    }

    /// Ends the reads from one snapshot whose lock holds up the database's own work.
    pub(super) async fn yield_locks(&mut self) -> Result<()> {
        let exact = self.reads.running.iter().filter(|(_, read)| read.is_exact);
        for table in Vec::from_iter(exact.map(|(table, _)| table.clone())) {
            let Some(mirror) = self.mirrors().get(&table).cloned() else {
                continue;
            };
            match self.database.is_awaited(&mirror.source).await? {
                true if mirror.is_copying() => {
                    self.recopy(&table, "its copy blocked a schema change");
                }
                true => self.interrupt_read(&table),
                false => {}
            }
        }
        Ok(())
    }
}
