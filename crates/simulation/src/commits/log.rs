//! The replicated log of a simulation: entries in one order, and what a group does to those who ask it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use tidegate_change::{Code, Error, Result, WriterId};
use tidegate_cluster::metadata::{
    self, ClusterId, Entry, Found, Outcome, State, TableId, TableState,
};
use tidegate_cluster::{Applied, Consensus};

use crate::dice::Dice;
use crate::toxic::{Forced, Points};

/// Most operations that a late proposal is late by.
const LATE_MAX: usize = 30;

/// An epoch that nobody knows of, which kills the one that its node works under.
pub(super) const UNHEARD_GRANT: &str = "log: granted unheard";

/// How often the log does what to those who ask it, in percent.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogFaults {
    /// "This is not the leader": certainly not decided.
    pub not_leader: usize,
    /// Decided, and the answer is lost.
    pub answer_lost: usize,
    /// Not decided, and nobody says so.
    pub dropped: usize,
    /// Decided some operations after its proposer gave up.
    pub late: usize,
    /// A read that finds no leader.
    pub unreadable: usize,
}

impl LogFaults {
    /// Nothing is answered: a group without a quorum.
    pub const DOWN: Self = Self {
        not_leader: 100,
        answer_lost: 0,
        dropped: 0,
        late: 0,
        unreadable: 100,
    };
}

/// The log as a member sees it; clones are one and the same.
#[derive(Clone, Debug)]
pub struct SimulatedLog {
    shared: Arc<Shared>,
    /// The newest state that this member was told of.
    known: Arc<Mutex<Option<Arc<State>>>>,
}

#[derive(Debug)]
struct Shared {
    writer: WriterId,
    dice: Dice,
    points: Arc<Points>,
    state: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    state: Arc<State>,
    /// A member that applies the stored form of every entry, and now and then starts from a snapshot.
    replica: State,
    index: u64,
    operations: u64,
    late: Vec<(u64, Entry)>,
    /// Decided entries by index.
    entries: BTreeMap<u64, Entry>,
    faults: LogFaults,
    hits: BTreeMap<&'static str, u64>,
}

enum Fate {
    Done,
    NotLeader,
    AnswerLost,
    Dropped,
    Late,
}

impl SimulatedLog {
    /// A log that was just founded.
    ///
    /// # Errors
    /// When its first entry has no stored form.
    pub fn new(writer: u32, seed: u64, points: Arc<Points>) -> Result<Self> {
        let writer = WriterId(writer);
        let inner = Inner {
            state: Arc::new(State::new(writer)),
            replica: State::new(writer),
            index: 0,
            operations: 0,
            late: Vec::new(),
            entries: BTreeMap::new(),
            faults: LogFaults::default(),
            hits: BTreeMap::new(),
        };
        let log = Self {
            shared: Arc::new(Shared {
                writer,
                dice: Dice::new(seed),
                points,
                state: Mutex::new(inner),
            }),
            known: Arc::default(),
        };
        let cluster = ClusterId(u64::from(writer.0));
        log.inner().apply(&Entry::Found(Found {
            cluster,
            writer,
            protocol: tidegate_cluster::format::PROTOCOL,
        }))?;
        Ok(log)
    }

    /// Another member of the same log, which applies what others propose when it pleases.
    #[must_use]
    pub fn member(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            known: Arc::default(),
        }
    }

    /// The state that this member has applied: what it was told of, or more.
    fn known(&self) -> Arc<State> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let mut inner = self.inner();
        match known.as_ref().filter(|_| self.shared.dice.percent(50)) {
            Some(old) => {
                if old.last_applied < inner.state.last_applied {
                    *inner.hits.entry("log: a member is behind").or_default() += 1;
                }
                Arc::clone(old)
            }
            None => {
                *known = Some(Arc::clone(&inner.state));
                Arc::clone(&inner.state)
            }
        }
    }

    fn catch_up(&self) {
        let newest = self.state();
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Some(newest);
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        let state = &self.shared.state;
        state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets how often what goes wrong.
    pub fn set_faults(&self, faults: LogFaults) {
        self.inner().faults = faults;
    }

    /// How often each fault struck.
    #[must_use]
    pub fn hits(&self) -> BTreeMap<&'static str, u64> {
        self.inner().hits.clone()
    }

    /// The state as it is, whatever the faults.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.inner().state)
    }

    /// Another leader: its first entry is its own.
    pub fn elect(&self) {
        let mut inner = self.inner();
        inner.index += 1;
        *inner.hits.entry("another leader").or_default() += 1;
    }

    /// Decides all proposals that are still under way.
    ///
    /// # Errors
    /// When an entry has no stored form.
    pub fn land_late(&self) -> Result<()> {
        let mut inner = self.inner();
        for (_, entry) in std::mem::take(&mut inner.late) {
            inner.apply_unheard(&entry)?;
        }
        Ok(())
    }

    /// The replica starts again from a snapshot, in its stored form.
    ///
    /// # Errors
    /// When the state has no stored form.
    pub fn restore_replica(&self) -> Result<()> {
        let mut inner = self.inner();
        inner.replica = stored(&inner.replica)?;
        // The one that answers, too: a leader that was restarted.
        inner.state = Arc::new(stored(inner.state.as_ref())?);
        *inner.hits.entry("restored from a snapshot").or_default() += 1;
        Ok(())
    }

    /// Restores every member from a backup: later entries are lost, and their indexes are used again.
    pub fn roll_back_all(&self, backup: &State) {
        let mut inner = self.inner();
        inner.state = Arc::new(backup.clone());
        inner.replica = backup.clone();
        inner.index = backup.last_applied;
        inner
            .entries
            .retain(|index, _| *index <= backup.last_applied);
    }

    /// Restores one member from a backup. It is sent the later entries again, and serves stale reads until then.
    #[must_use]
    pub fn roll_back_one(&self, backup: &State) -> Self {
        let mut inner = self.inner();
        let mut replica = backup.clone();
        for (index, entry) in inner.entries.range(backup.last_applied + 1..) {
            metadata::apply(&mut replica, *index, entry);
        }
        inner.replica = replica;
        Self {
            shared: Arc::clone(&self.shared),
            known: Arc::new(Mutex::new(Some(Arc::new(backup.clone())))),
        }
    }

    /// The first decided entry that is wrong in a history without a rollback. The checks against the Delta log
    /// often repair such a fault, so the table alone does not show it.
    #[must_use]
    pub fn protocol_violation(&self) -> Option<String> {
        let mut state = State::new(self.shared.writer);
        let mut aborted = std::collections::BTreeSet::new();
        let inner = self.inner();
        for (index, entry) in &inner.entries {
            if matches!(
                metadata::apply(&mut state, *index, entry),
                Outcome::Refused(_)
            ) {
                continue;
            }
            let what = match entry {
                Entry::Abort(abort) => {
                    aborted.insert(abort.attempt);
                    continue;
                }
                Entry::CatchUp(_) => "a commit was published that the metadata had not decided",
                Entry::Prepare(prepare)
                    if prepare
                        .parts
                        .iter()
                        .any(|part| aborted.contains(&part.attempt)) =>
                {
                    "an aborted attempt was prepared"
                }
                Entry::Collected(collected)
                    if collected
                        .attempts
                        .iter()
                        .any(|attempt| !aborted.contains(attempt)) =>
                {
                    "an attempt was cleaned up before it was aborted"
                }
                _ => continue,
            };
            return Some(format!("entry {index}: {what}"));
        }
        None
    }

    /// Whether both members hold the same state.
    ///
    /// # Errors
    /// When the state has no stored form.
    pub fn replicas_agree(&self) -> Result<bool> {
        let inner = self.inner();
        Ok(inner.state.digest()? == inner.replica.digest()?)
    }

    fn fate(&self, forced: Option<Forced>) -> Fate {
        let dice = &self.shared.dice;
        match forced {
            Some(Forced::Fails) => return Fate::NotLeader,
            Some(Forced::AnswerLost) => return Fate::AnswerLost,
            Some(Forced::Late) => return Fate::Late,
            None => {}
        }
        let mut inner = self.inner();
        let faults = inner.faults;
        let roll = dice.below(100);
        let mut below = 0;
        for (chance, name, fate) in [
            (faults.not_leader, "log: not the leader", Fate::NotLeader),
            (faults.answer_lost, "log: answer lost", Fate::AnswerLost),
            (faults.dropped, "log: proposal lost", Fate::Dropped),
            (faults.late, "log: decided late", Fate::Late),
        ] {
            below += chance;
            if roll < below {
                *inner.hits.entry(name).or_default() += 1;
                return fate;
            }
        }
        Fate::Done
    }

    fn decide(&self, forced: Option<Forced>, entry: &Entry) -> Result<Applied> {
        let fate = self.fate(forced);
        let unknown = || Error::new(Code::OutcomeUnknown, "the answer of the log is lost");
        let mut inner = self.inner();
        inner.land_due()?;
        match fate {
            Fate::Done => inner.apply(entry),
            Fate::NotLeader => Err(not_leader()),
            Fate::Dropped => Err(unknown()),
            Fate::AnswerLost => {
                inner.apply_unheard(entry)?;
                Err(unknown())
            }
            Fate::Late => {
                let due = inner.operations + self.shared.dice.between(1, LATE_MAX) as u64;
                inner.late.push((due, entry.clone()));
                Err(unknown())
            }
        }
    }
}

impl Inner {
    fn apply(&mut self, entry: &Entry) -> Result<Applied> {
        self.index += 1;
        self.entries.insert(self.index, entry.clone());
        let outcome = metadata::apply(Arc::make_mut(&mut self.state), self.index, entry);
        let replayed: Outcome = metadata::apply(&mut self.replica, self.index, &stored(entry)?);
        if replayed != outcome {
            return Err(Error::internal(format!("members decide {entry} otherwise")));
        }
        Ok(Applied {
            index: self.index,
            outcome,
        })
    }

    /// Decides an entry whose proposer does not hear of it.
    fn apply_unheard(&mut self, entry: &Entry) -> Result<()> {
        if matches!(entry, Entry::Grant(_)) {
            *self.hits.entry(UNHEARD_GRANT).or_default() += 1;
        }
        self.apply(entry).map(|_| ())
    }

    fn land_due(&mut self) -> Result<()> {
        self.operations += 1;
        let now = self.operations;
        let late = std::mem::take(&mut self.late);
        let (due, rest): (Vec<_>, Vec<_>) = late.into_iter().partition(|(due, _)| *due <= now);
        self.late = rest;
        due.iter()
            .try_for_each(|(_, entry)| self.apply_unheard(entry))
    }
}

#[async_trait]
impl Consensus for SimulatedLog {
    fn writer(&self) -> WriterId {
        self.shared.writer
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        let points = &self.shared.points;
        let name = entry.to_string();
        let name = name.split(' ').next().unwrap_or_default().to_owned();
        let forced = points.pass(|| format!("before {name}")).await;
        let decided = self.decide(forced, &entry);
        if decided.is_ok() {
            self.catch_up();
        }
        let _ = points.pass(|| format!("after {name}")).await;
        decided
    }

    async fn read(&self) -> Result<Arc<State>> {
        let forced = self.shared.points.pass(|| "read of the log".into()).await;
        let mut inner = self.inner();
        inner.land_due()?;
        if forced.is_some() {
            return Err(not_leader());
        }
        if self.shared.dice.percent(inner.faults.unreadable) {
            *inner.hits.entry("log: not readable").or_default() += 1;
            return Err(not_leader());
        }
        drop(inner);
        self.catch_up();
        Ok(self.state())
    }

    fn known_state(&self) -> Arc<State> {
        self.known()
    }

    async fn known_table(&self, id: &TableId) -> Result<Option<Arc<TableState>>> {
        Ok(self.known().tables.get(id).map(Arc::clone))
    }

    async fn known_table_named(&self, name: &str) -> Result<Option<(TableId, Arc<TableState>)>> {
        let known = self.known();
        let found = known.table_named(name);
        Ok(found.map(|(id, table)| (id.clone(), Arc::clone(table))))
    }
}

fn not_leader() -> Error {
    Error::new(Code::NotLeader, "no leader is known")
}

/// A value as it comes back from storage.
fn stored<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> Result<T> {
    let bytes = serde_json::to_vec(value)
        .map_err(|e| Error::internal("has no stored form").with_source(e))?;
    serde_json::from_slice(&bytes)
        .map_err(|e| Error::internal("has another stored form").with_source(e))
}
