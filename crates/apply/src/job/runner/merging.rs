//! Tasks that fetch events from the workers that read them.
//!
//! A merge task takes one key range at a time, so that it never spills them again. If a worker's events are lost, it
//! keeps what it has merged and reports where it stopped.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{UInt32Type, UInt64Type};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Error, Result};
use tokio::task::JoinSet;

use super::serving::digests_schema;
use super::{Held, Host, Runner};
use crate::events::backlog::{Backlog, EventReader};
use crate::events::event_part::EventPart;
use crate::events::ranges::key::{Key, KeyRange};
use crate::job::pool::{CallError, Called, Peer};
use crate::job::task::{
    Fetched, Filter, Holder, LinkTask, Linked, MergeInput, MergeTask, Order, Outcome, Selection,
    Step,
};
use crate::merge::key_changes::linked::LinkedKeys;
use crate::merge::merger::Merger;
use crate::merge::plan::BatchTable;
use crate::read::known_rows::KnownRows;
use crate::read::matches::Matches;
use crate::resources::limits::Limits;
use crate::resources::observer::WHOLE_SHARE;
use crate::resources::stage::{Stage, require_schema};
use crate::resources::threads::{died, start};
use crate::table::context::JobTable;
use crate::table::index_seed;
use crate::work::PhaseMeans;

/// Workers that a task fetches from concurrently.
const FETCHES_AT_ONCE: usize = 4;

/// Why a task could not get its events.
enum FetchError {
    Lost(Peer),
    Failed(Error),
}

impl From<Error> for FetchError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl FetchError {
    fn of(worker: &Peer, error: CallError) -> Self {
        match error {
            CallError::Failed(error) => Self::Failed(error),
            CallError::Lost(error) | CallError::Stale(error) => {
                tracing::info!(node = worker.node, %error, "failed to fetch events from a worker");
                Self::Lost(worker.clone())
            }
        }
    }
}

/// Fetches the events of a task.
#[derive(Clone)]
struct Fetcher {
    host: Arc<dyn Host>,
    /// Rotated, so that the tasks do not all start with the same worker.
    holders: Arc<Vec<Holder>>,
    reader: Arc<EventReader>,
}

impl Fetcher {
    fn new(host: &Arc<dyn Host>, holders: &[Holder], writer: u32, merger: &Merger) -> Result<Self> {
        let mut holders = holders.to_vec();
        let first = writer as usize % holders.len().max(1);
        holders.rotate_left(first);
        Ok(Self {
            host: Arc::clone(host),
            holders: Arc::new(holders),
            reader: merger.backlog()?.reader(),
        })
    }

    /// Passes the selected events of all workers to `take`.
    async fn events(
        &self,
        keys: &KeyRange,
        filter: Filter,
        known: Option<(&KnownRows, u64)>,
        mut take: impl FnMut(EventPart) -> Result<()> + Send,
    ) -> Result<(), FetchError> {
        let mut fetches = Vec::with_capacity(self.holders.len());
        for holder in self.holders.iter() {
            let mut selection = Selection {
                reads: holder.reads.clone(),
                keys: keys.clone(),
                filter: filter.clone(),
            };
            let open = async move {
                if let Some(known) = known {
                    selection.filter = self.unmatched(&holder.worker, &selection, known).await?;
                }
                if matches!(&selection.filter, Filter::Bits(bits) if bits.iter().all(|byte| *byte == 0))
                {
                    return Ok(stream::empty().boxed());
                }
                self.host
                    .fetch(&holder.worker, Fetched::Events(selection))
                    .await
            };
            let rows = stream::once(open).try_flatten();
            fetches.push(
                rows.map_err(|error| FetchError::of(&holder.worker, error))
                    .boxed(),
            );
        }
        let mut rows = stream::iter(fetches).flatten_unordered(FETCHES_AT_ONCE);
        while let Some(batch) = rows.try_next().await? {
            take(self.reader.decode(&batch)?)?;
        }
        Ok(())
    }

    /// Compares the digests of a worker's events with the stored ones, and selects the events that differ.
    async fn unmatched(
        &self,
        worker: &Peer,
        selection: &Selection,
        (known, seed): (&KnownRows, u64),
    ) -> Called<Filter> {
        let mut rows = self
            .host
            .fetch(worker, Fetched::Digests(selection.clone(), seed))
            .await?;
        let (mut bits, mut passed) = (Vec::<u8>::new(), 0);
        while let Some(batch) = rows.try_next().await? {
            require_schema(&batch, &digests_schema())?;
            let digests = batch
                .column(0)
                .as_primitive::<UInt64Type>()
                .values()
                .iter()
                .copied();
            let keys = batch
                .column(1)
                .as_primitive::<UInt32Type>()
                .values()
                .iter()
                .copied();
            let upserts = batch.column(2).as_boolean();
            bits.resize((passed + batch.num_rows()).div_ceil(8), 0);
            for event in known.unmatched(digests.zip(keys), |event| upserts.value(event)) {
                let at = passed + event as usize;
                bits[at / 8] |= 1 << (at % 8);
            }
            passed += batch.num_rows();
        }
        Ok(Filter::Bits(Key::from(bits.as_slice())))
    }

    /// The events of a step, and the stored rows that those left out are equal to.
    async fn step(
        self,
        (step, linked): (Step, Linked),
        (table, limits): (JobTable, Limits),
        mut backlog: Backlog,
    ) -> Result<(Backlog, Arc<Matches>), FetchError> {
        let stored = step.stored;
        let known = match stored.is_empty() {
            true => None,
            false => Some(KnownRows::load(&table, stored, &limits).await?),
        };
        let (filter, excluded) = match linked {
            Linked::Only(keys) => (Filter::Keys(keys), Arc::default()),
            Linked::Except(keys) => (Filter::All, keys),
        };
        let take = |part: EventPart| match excluded.is_empty() {
            true => backlog.take(part),
            false => backlog.take(part.retain_keys(|key| !excluded.contains(key))?),
        };
        let seed = index_seed(&table.snapshot.metadata.id);
        self.events(
            &step.keys,
            filter,
            known.as_ref().map(|known| (known, seed)),
            take,
        )
        .await?;
        Ok((
            backlog,
            Arc::new(known.map(|known| known.matches()).unwrap_or_default()),
        ))
    }

    async fn linked_keys(
        &self,
        merger: &Merger,
        has_changes: bool,
    ) -> Result<LinkedKeys, FetchError> {
        let (means, all, mut linked) = (merger.means(), KeyRange::default(), LinkedKeys::default());
        if has_changes {
            self.events(&all, Filter::Lacking, None, |part| {
                linked.add_changes(means, &part)
            })
            .await?;
        }
        linked.add_journal(means).await?;
        if !linked.unpaired().is_empty() && !linked.is_full() {
            let filter = Filter::DeletesAt(Arc::new(linked.unpaired().clone()));
            self.events(&all, filter, None, |part| {
                linked.add_keys(&part.keys, |_| true)
            })
            .await?;
        }
        Ok(linked)
    }
}

impl Runner {
    pub(super) async fn link(
        &self,
        task: &LinkTask,
        table: &JobTable,
        writer: u32,
        means: &PhaseMeans,
    ) -> Result<Outcome> {
        let plan = &task.plan;
        let table = BatchTable::open(table, &plan.settled, plan.rebuilt_index.clone(), writer)?;
        let merger = Merger::new(&table, plan, means)?;
        let fetcher = Fetcher::new(self.host()?, &task.holders, writer, &merger)?;
        match fetcher
            .linked_keys(&merger, plan.settled.has_open_changes)
            .await
        {
            Ok(linked) => Ok(Outcome::Link(linked.finish())),
            Err(FetchError::Lost(worker)) => Ok(Outcome::InputLost(worker)),
            Err(FetchError::Failed(error)) => Err(error),
        }
    }

    pub(super) async fn merge(
        &self,
        (order, task): (&Order, &MergeTask),
        job_table: &JobTable,
        means: &PhaseMeans,
        rows: &mut Stage,
    ) -> Called<Outcome> {
        let plan = &task.plan;
        let (table, matches) = match &task.local {
            Some(local) => local.clone(),
            None => {
                let index = plan.rebuilt_index.clone();
                (
                    BatchTable::open(job_table, &plan.settled, index, order.writer)?,
                    Arc::default(),
                )
            }
        };
        table.view.share_floors(task.tasks);
        let entries_min = self
            .host
            .as_ref()
            .map_or(u64::MAX, |host| host.run_entries_min());
        let may_write_run = task.may_write_run
            && plan.settled.counts.events > entries_min
            && !table.view.ranges.is_divided();
        let (mut merger, mut stopped) = (Merger::new(&table, plan, means)?, None);
        if let MergeInput::Own(read) = &task.input {
            let Some((Held::Backlog(backlog, begun), _)) = self.state().held.remove(read) else {
                return Err(CallError::not_held(format!("read {read}")));
            };
            if let Some(begun) = begun {
                merger = merger.resume(*begun);
            }
            let backlog = backlog.map_or_else(|| merger.backlog(), |own| Ok(*own))?;
            merger.merge_all(backlog, matches).await?;
        } else {
            let merging = self.merge_ranges((order, task), job_table, &mut merger, may_write_run);
            stopped = merging.await?;
        }
        if let Some((0, worker)) = stopped {
            return Ok(Outcome::InputLost(worker));
        }
        let mut part = merger.finish().await?;
        if self.host.is_none() {
            self.state()
                .held
                .insert(order.number, (Held::Merge(Box::new(part)), None));
            return Ok(Outcome::Merge(Box::default()));
        }
        let output = &mut part.merged.output;
        if may_write_run && output.index_changes().saturating_mul(task.tasks.into()) > entries_min {
            output.write_run(&table.view).await?;
        }
        let handing = self.hand_over(order, part, task.is_for_feed, &means.limits, rows);
        let mut outcome = handing.await?;
        outcome.stopped = stopped;
        Ok(Outcome::Merge(outcome))
    }

    /// Merges each step while the next is fetched. Returns the step at which a worker's events were lost, if any.
    async fn merge_ranges(
        &self,
        (order, task): (&Order, &MergeTask),
        table: &JobTable,
        merger: &mut Merger,
        is_shard: bool,
    ) -> Result<Option<(usize, Peer)>> {
        let MergeInput::Ranges {
            holders,
            steps,
            linked,
        } = &task.input
        else {
            return Ok(None);
        };
        let fetcher = Fetcher::new(self.host()?, holders, order.writer, merger)?;
        let (mut fetching, mut waiting) = (JoinSet::new(), steps.iter());
        let mut fetch_next = |fetching: &mut JoinSet<_>, merger: &Merger| {
            if let Some(step) = waiting.next() {
                let place = (table.clone(), merger.means().limits.clone());
                start(
                    fetching,
                    fetcher
                        .clone()
                        .step((step.clone(), linked.clone()), place, merger.backlog()?),
                );
            }
            Ok::<_, Error>(())
        };
        fetch_next(&mut fetching, merger)?;
        let mut done = 0;
        while let Some(fetched) = fetching.join_next().await {
            let events = match fetched.map_err(died)? {
                Ok(events) => events,
                Err(FetchError::Lost(worker)) => return Ok(Some((done, worker))),
                Err(FetchError::Failed(error)) => return Err(error),
            };
            fetch_next(&mut fetching, merger)?;
            if steps.len() == 1 && merger.means().table.ranges.is_divided() && !events.0.is_large()
            {
                merger.write_small_files();
            }
            if is_shard && events.0.is_large() {
                Box::pin(merger.end_full_shard()).await?;
            }
            Box::pin(merger.merge_range(events, task.deletes, is_shard)).await?;
            done += 1;
            merger.report(WHOLE_SHARE.div_ceil(steps.len() as u64));
        }
        Ok(None)
    }
}
