//! The world as a database. Its catalog and its rows are ahead of its stream, as a real one's are.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::Int64Array;
use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_change::{Result, Warning};

use super::target::{Tables, mirror_name};
use super::world::{Row, Shape, Table, World};
use crate::mirror::{
    Capture, Catalog, ChangeLog, Comparer, Connector, Copier, Distances, Followed, Mirror,
    OnCommit, Poll, Poller, Routing, SourceTable, Span, TableCopy, Tracking, Verdict,
};
use crate::{
    Cell, Changes, Chunk, Chunks, CopyPlan, KeyValue, Layout, Lsn, Problem, Ranges, Reference,
    RowsWith, Scope, Staged, Stamp, ValueRange, sleep,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tracked {
    shape: Shape,
    dropped: usize,
    snapshot: Option<Lsn>,
}

pub(super) struct Fake<const HAS_LOG: bool> {
    world: World,
    directory: PathBuf,
    spool: Range<Lsn>,
}

struct Reading {
    world: World,
    shape: Shape,
    chunks: Chunks,
    /// The rest of the snapshot of an exact read.
    rows: VecDeque<Row>,
}

fn texts(row: Row, shape: &Shape) -> Vec<Option<String>> {
    let values = [Some(row.id), row.parent, Some(row.value)]
        .into_iter()
        .chain(vec![None; shape.added]);
    values.map(|value| Some(value?.to_string())).collect()
}

fn cells(texts: &[Option<String>]) -> Vec<Cell<'_>> {
    texts.iter().map(|text| Cell::of(text.as_deref())).collect()
}

pub(super) fn is_within(ranges: Option<&Ranges>, id: i64) -> bool {
    let bound = |text: &Option<String>| text.as_ref().unwrap().parse::<i64>().unwrap();
    ranges.is_none_or(|ranges| {
        ranges
            .ranges
            .iter()
            .any(|range| (bound(&range.from)..bound(&range.to)).contains(&id))
    })
}

fn key(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

impl SourceTable for Table {
    fn name(&self) -> String {
        self.shape.name.to_owned()
    }

    fn log_key(&self) -> u64 {
        key(self.shape.name)
    }

    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn rows(&self) -> u64 {
        self.rows.len() as u64
    }

    /// As in PostgreSQL, only the catalog shows a dropped partition, so a waiting copy must start after the drop.
    fn has_shape_of(&self, other: &Self) -> bool {
        self.shape == other.shape && self.dropped == other.dropped
    }

    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    fn warnings(&self, _: bool) -> Vec<Warning> {
        Vec::new()
    }

    fn has_ordered_key(&self) -> bool {
        !self.shape.is_keyless
    }

    fn activity(&self) -> Option<u64> {
        self.shape.is_unlogged.then_some(self.activity)
    }

    fn references(&self) -> Vec<Reference> {
        Vec::from_iter(self.shape.parent.map(|(parent, deletes_rows)| Reference {
            parent: parent.to_owned(),
            columns: vec!["parent".to_owned()],
            parent_columns: vec!["id".to_owned()],
            deletes_rows,
        }))
    }
}

impl Tracking for Tracked {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn unrepresentable_rows(&self, _: &BTreeSet<usize>) -> Option<String> {
        None
    }

    fn advance(&mut self, _: Lsn, is_settled: bool) {
        self.snapshot.take_if(|_| is_settled);
    }

    fn rest(&mut self) -> bool {
        self.snapshot.is_none()
    }
}

impl Reading {
    fn new(world: &World, shape: Shape, plan: CopyPlan, is_wanted: impl Fn(&Row) -> bool) -> Self {
        let rows = world.lock().tables[shape.name]
            .rows
            .values()
            .copied()
            .filter(is_wanted)
            .collect();
        Self {
            world: world.clone(),
            chunks: Chunks::new(shape.layout(), plan),
            shape,
            rows,
        }
    }
}

#[async_trait]
impl TableCopy for Reading {
    async fn next_chunk(&mut self) -> Result<Chunk> {
        loop {
            tokio::task::yield_now().await;
            let (mut state, plan) = (self.world.lock(), &self.chunks.plan);
            if !plan.is_exact {
                let limit = self
                    .chunks
                    .clauses(&[None, None], "")
                    .rsplit(' ')
                    .next()
                    .unwrap()
                    .parse()
                    .unwrap();
                let after = plan
                    .cursor
                    .as_ref()
                    .map_or(-1, |cursor| cursor[0].parse().unwrap());
                let rows = state.tables[self.shape.name]
                    .rows
                    .range(after + 1..)
                    .map(|(_, row)| *row);
                self.rows = rows
                    .filter(|row| is_within(plan.ranges.as_ref(), row.id))
                    .take(limit)
                    .collect();
            }
            let (mut last, mut is_full) = (0, false);
            while !is_full && let Some(row) = self.rows.pop_front() {
                (last, state.rows_read) = (row.id, state.rows_read + 1);
                is_full = self.chunks.push(&cells(&texts(row, &self.shape)), 10)?;
            }
            if let Some(chunk) = self.chunks.cut(!is_full, || Ok(vec![last.to_string()]))? {
                return Ok(chunk);
            }
        }
    }

    async fn close(self: Box<Self>) {}
}

impl<const HAS_LOG: bool> Connector for Fake<HAS_LOG> {
    type Target = Tables;
    type Address = World;
    type Log = ();
    type Tracking = Tracked;
    type Table = Table;

    const HAS_LOG: bool = HAS_LOG;

    fn feeds(target: &Tables, table: &str) -> bool {
        target.follows_log(table) == HAS_LOG
    }

    fn capture(target: &Tables) -> &Capture<(), Tracked> {
        if HAS_LOG {
            &target.capture
        } else {
            &target.polled
        }
    }

    fn capture_mut(target: &mut Tables) -> &mut Capture<(), Tracked> {
        if HAS_LOG {
            &mut target.capture
        } else {
            &mut target.polled
        }
    }

    fn open<'a>(
        target: &'a mut Tables,
        world: World,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let mut database = Self {
                world,
                directory: directory.to_owned(),
                spool: Lsn(0)..Lsn(0),
            };
            if !HAS_LOG {
                return Ok(database);
            }
            target
                .capture
                .position
                .get_or_insert(database.world.step()?.end());
            let position = target.capture.needed();
            database.seek(target, position).await.map(|()| database)
        })
    }

    fn close(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move { true })
    }
}

impl<const HAS_LOG: bool> Catalog for Fake<HAS_LOG> {
    fn tracked_bytes(_: &Table) -> usize {
        1
    }

    fn read_tables<'a>(&'a mut self, _: &'a mut Tables) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let state = self.world.step()?;
            Ok(state
                .tables
                .values()
                .filter(|table| table.shape.is_polled != HAS_LOG)
                .cloned()
                .collect())
        })
    }

    fn route(&mut self, _: &mut Tables, sources: &[Table]) -> BTreeMap<String, Result<Vec<usize>>> {
        let names = sources.iter().map(|source| mirror_name(source.shape.name));
        names
            .zip((0..).map(|position| Ok(vec![position])))
            .collect()
    }

    fn describe<'a>(
        &'a mut self,
        _: &'a Tables,
        tables: &'a [&'a Table],
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let state = self.world.step()?;
            Ok(tables
                .iter()
                .map(|table| state.tables[table.shape.name].clone())
                .collect())
        })
    }

    fn adapt<'a>(_: &'a Tables, _: &'a str, source: Table) -> BoxFuture<'a, Result<Table>> {
        Box::pin(async move { Ok(source) })
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        source: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        Box::pin(async move {
            let known = std::mem::replace(&mut mirror.source.shape, source.shape.clone());
            let verdict =
                if known.retypes != source.shape.retypes || (!HAS_LOG && known != source.shape) {
                    Verdict::Recopy("a column changed its type".to_owned())
                } else if known != source.shape {
                    Verdict::Alter {
                        renames: Vec::new(),
                        fills: BTreeMap::new(),
                    }
                } else {
                    Verdict::Same
                };
            let dropped = &source.dropped
                [std::mem::replace(&mut mirror.source.dropped, source.dropped.len())..];
            let range = |(from, to): &(i64, i64)| ValueRange {
                from: Some(from.to_string()),
                to: Some(to.to_string()),
                has_end: false,
            };
            let ranges = Ranges {
                column: "id".to_owned(),
                ranges: dropped.iter().map(range).collect(),
                adds_rows: false,
                is_rewritten: false,
            };
            Ok(Followed {
                verdict,
                suspicion: None,
                unlogged: (!dropped.is_empty())
                    .then_some((Scope::Ranges(ranges), "a range was dropped")),
                ..Followed::default()
            })
        })
    }

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            dropped: source.dropped.len(),
            snapshot: None,
        }
    }
}

impl<const HAS_LOG: bool> ChangeLog for Fake<HAS_LOG> {
    type Lookups = std::convert::Infallible;

    const DISTANCES: Distances = Distances {
        backlog_min: 10,
        held_max: 150,
        held_text: "a lot",
        retry_per_second: 50,
    };

    const LOGS_STATEMENTS: bool = true;

    fn touched(&self) -> Option<BTreeSet<u64>> {
        if !HAS_LOG {
            return None;
        }
        let entries = self.spool.start.0 as usize - 1..self.spool.end.0 as usize - 1;
        Some(
            self.world.lock().log[entries]
                .iter()
                .map(|(name, ..)| key(name))
                .collect(),
        )
    }

    fn seek<'a>(&'a mut self, _: &'a mut Tables, position: Lsn) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            assert!(
                position >= self.world.step()?.confirmed,
                "the log was released too early"
            );
            self.spool = position..position;
            Ok(())
        })
    }

    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>> {
        Box::pin(async move {
            let state = self.world.step()?;
            if HAS_LOG {
                return Ok(state.end());
            }
            self.spool = state.clock()..state.clock();
            Ok(state.clock())
        })
    }

    fn end((): &()) -> Lsn {
        Lsn(0)
    }

    fn position(&self) -> Lsn {
        self.spool.end
    }

    fn ready(&mut self, until: Option<Lsn>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if until.is_none() {
                std::future::pending::<()>().await;
            }
        })
    }

    fn cut(&mut self) -> BoxFuture<'_, Result<Span>> {
        Box::pin(async move {
            // The paused clock of the background reads advances only while the loop sleeps.
            sleep(Duration::from_millis(100)).await;
            let (mut state, start) = (self.world.step()?, self.spool.end);
            if !HAS_LOG {
                return Ok(Span {
                    start,
                    end: start,
                    times_ms: None,
                    has_ddl: false,
                    is_full: false,
                });
            }
            let end = state.end().min(Lsn(start.0 + 1 + state.below(80) as i64));
            self.spool = start..end;
            let has_ddl = state.log[start.0 as usize - 1..end.0 as usize - 1]
                .iter()
                .any(|(_, old, new)| old.or(*new).is_none());
            Ok(Span {
                start,
                end,
                times_ms: (start < end).then_some((0, 0)),
                has_ddl,
                is_full: end < state.end(),
            })
        })
    }

    fn record<'a>(&'a mut self, _: &'a mut Tables) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.world.step().map(drop) })
    }

    fn translate<'a>(
        &'a mut self,
        _: &'a Tables,
        mirrors: Vec<(Mirror<Tracked>, Option<&'a Table>)>,
    ) -> BoxFuture<'a, Result<Vec<(Changes, Option<Self::Lookups>)>>> {
        Box::pin(async move {
            let (mut state, mut all) = (self.world.step()?, Vec::new());
            state
                .translated
                .extend(mirrors.iter().map(|(own, _)| own.source.shape.name));
            for (mirror, source) in mirrors {
                let (shape, reference) = (&mirror.source.shape, source.unwrap().references().pop());
                let ancestor = shape
                    .parent
                    .and_then(|(parent, _)| state.tables[parent].shape.parent);
                let mut changes = Changes::new(shape.layout(), mirror.epoch, &self.directory);
                for lsn in (mirror
                    .next
                    .max(mirror.source.snapshot.unwrap_or_default())
                    .0..self.spool.end.0)
                    .map(Lsn)
                {
                    let (name, old, new) = state.log[lsn.0 as usize - 1];
                    if name == shape.name && old.or(new).is_some() {
                        let [old, new] = [old, new].map(|row| row.map(|row| texts(row, shape)));
                        let (old, new) = (old.as_deref().map(cells), new.as_deref().map(cells));
                        changes.change(
                            Stamp {
                                lsn,
                                ordinal: 1,
                                ..Stamp::default()
                            },
                            old.as_deref(),
                            new.as_deref(),
                            old.is_some(),
                        )?;
                    }
                    if let (Some(reference), Some(old), None) = (&reference, old, new) {
                        if reference.parent == name {
                            changes
                                .parents
                                .add(reference, &[Arc::new(Int64Array::from(vec![old.id]))])?;
                        }
                        changes.parents.indirect.extend(
                            (ancestor == Some((name, true))).then(|| reference.parent.clone()),
                        );
                    }
                }
                all.push((changes, None));
            }
            Ok(all)
        })
    }

    fn look_up<'a>(
        &'a mut self,
        lookups: Self::Lookups,
        _: &'a Table,
        _: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { match lookups {} })
    }

    fn confirm(&self, position: Lsn) {
        self.world.lock().confirmed = position;
    }
}

impl<const HAS_LOG: bool> Copier for Fake<HAS_LOG> {
    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let mut state = self.world.step()?;
            Ok(!state.has_faults || state.below(30) > 0)
        })
    }

    fn copy<'a>(
        &'a mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &'a mut Tracked,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>> {
        Box::pin(async move {
            let end = self.world.step()?.end();
            tracking.snapshot = plan.is_exact.then_some(end);
            let reading: Box<dyn TableCopy> =
                Box::new(Reading::new(&self.world, source.shape, plan, |_| true));
            Ok(reading)
        })
    }

    fn replacer(&self, _: &Table, _: &CopyPlan) -> Option<Comparer> {
        let unchanged: Comparer = Box::new(|files| Box::pin(std::future::ready(Ok(files))));
        (!HAS_LOG).then_some(unchanged)
    }

    fn read_rows<'a>(
        &'a mut self,
        source: &'a Table,
        plan: CopyPlan,
        wanted: &'a [RowsWith],
    ) -> BoxFuture<'a, Result<Option<Vec<Staged>>>> {
        Box::pin(async move {
            drop(self.world.step()?);
            let is_wanted = |row: &Row| wanted[0].values.contains(&vec![KeyValue::Integer(row.id)]);
            let mut reading = Reading::new(
                &self.world,
                source.shape.clone(),
                CopyPlan {
                    rows_max: usize::MAX,
                    ..plan
                },
                is_wanted,
            );
            Ok(Some(reading.next_chunk().await?.files))
        })
    }

    fn is_awaited<'a>(&'a mut self, _: &'a Tracked) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let mut state = self.world.step()?;
            Ok(state.has_faults && state.below(50) == 0)
        })
    }
}

impl Poller for Fake<false> {
    fn load(_: &mut Tables) -> Vec<String> {
        Vec::new()
    }

    /// The tables save their mirrors as they are.
    fn store(_: &mut Tables) {}

    fn reconcile_interval(source: &Table) -> Option<Duration> {
        (!source.shape.is_keyless).then_some(Duration::from_secs(60))
    }

    fn poll(
        &self,
        source: &Table,
        mirror: &Mirror<Tracked>,
        plan: CopyPlan,
    ) -> BoxFuture<'static, Result<Poll>> {
        let world = self.world.clone();
        let shape = source.shape.clone();
        let from = mirror.next;
        let counts = !mirror.is_in_doubt();
        Box::pin(async move {
            let delay = Duration::from_secs(world.lock().below(3));
            sleep(delay).await;
            let name = shape.name;
            let written_at = world.lock().written_at.clone();
            let count = world.lock().tables[name].rows.len();
            let plan = CopyPlan {
                rows_max: usize::MAX,
                ..plan
            };
            let mut reading =
                Reading::new(&world, shape, plan, |row| written_at[&row.value] >= from);
            let changes = reading.next_chunk().await?.files.pop();
            sleep(delay).await;
            let on_commit: OnCommit = Box::new(move || {
                Box::pin(async move { Ok(counts && world.lock().target_rows[name] != count) })
            });
            Ok(Poll { changes, on_commit })
        })
    }
}
