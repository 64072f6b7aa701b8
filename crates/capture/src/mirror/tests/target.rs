//! Tables in memory in which the highest sequence wins. Each committed version is checked against the world.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tempfile::TempDir;
use tidegate_change::source::SourceOperation;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, capture};

use super::database::{Tracked, is_within};
use super::merged::{Definition, MERGED, has_text};
use super::world::{PERMANENT, Row, TENANTS, World};
use crate::mirror::{
    self, Alteration, Altered, Capture, Checkpoint, Comparer, Delivery, Lag, Level,
    MemberAlterations, Merged, Mirror, MirrorName, News, Options, Prepared, Profile, Refreshed,
    Routing, Status, Target, member_name,
};
use crate::{Cell, CopyPlan, EventFile, Layout, Ranges, Staged, sleep};

type Sequence = [i64; 3];

#[derive(Clone, Debug)]
struct Event {
    key: String,
    sequence: Sequence,
    operation: String,
    row: Option<Row>,
}

#[derive(Clone, Debug)]
pub(super) struct Stored {
    layout: Layout,
    events: BTreeMap<String, Event>,
    truncated: Sequence,
    positions: BTreeMap<String, i64>,
    version: i64,
    /// Whether a version has had all permanent rows.
    was_whole: bool,
}

pub(super) struct Tables {
    world: World,
    pub once: bool,
    pub capture: Capture<(), Tracked>,
    saved: Capture<(), Tracked>,
    pub polled: Capture<(), Tracked>,
    saved_polled: Capture<(), Tracked>,
    pub merged: Definition,
    pub keeps_history: bool,
    /// How long a commit takes.
    pub commit_time: Duration,
    /// The number of commits to each table.
    pub commits: BTreeMap<String, usize>,
    /// By table or member.
    pub stored: BTreeMap<String, Stored>,
    /// The tables with an error, and when each is due again.
    failed: BTreeMap<String, Duration>,
    lags: BTreeMap<String, Lag>,
    pub news: Vec<String>,
    /// The position at which all tables last agreed.
    pub level: Option<crate::Lsn>,
}

pub(super) fn mirror_name(source: &str) -> String {
    if TENANTS.contains(&source) {
        member_name(MERGED, source)
    } else {
        source.to_owned()
    }
}

fn source_name(mirror: &str) -> &str {
    MirrorName::parse(mirror).source.unwrap_or(mirror)
}

fn events(files: &[&Staged], layout: &Layout) -> Vec<Event> {
    let mut events = Vec::new();
    for batch in files
        .iter()
        .flat_map(|file| file.batches())
        .map(Result::unwrap)
    {
        for at in 0..batch.num_rows() {
            let text = |name: &str| {
                let column = cast(
                    &batch.column_by_name(name).unwrap().slice(at, 1),
                    &DataType::Utf8,
                )
                .unwrap();
                column
                    .as_string::<i32>()
                    .iter()
                    .next()
                    .flatten()
                    .map(str::to_owned)
            };
            let number = |name: &str| Some(text(name)?.parse::<i64>().unwrap());
            events.push(Event {
                key: text(&layout.keys()[0]).unwrap_or_default(),
                sequence: capture::SEQUENCE.map(|(_, name)| number(name).unwrap()),
                operation: text(capture::OPERATION).unwrap(),
                row: number("value").map(|value| Row {
                    id: number("id").unwrap(),
                    parent: number("parent"),
                    value,
                }),
            });
        }
    }
    events
}

impl Stored {
    pub(super) fn rows(&self) -> impl Iterator<Item = (&String, Row)> {
        let live = self
            .events
            .iter()
            .filter(|(_, event)| event.sequence >= self.truncated);
        live.filter_map(|(key, event)| Some((key, event.row?)))
    }

    fn apply(&mut self, delivery: &Delivery) {
        if delivery.is_whole_copy {
            self.layout = delivery.layout.clone();
        }
        assert_eq!(
            self.layout, delivery.layout,
            "events have other columns than their table"
        );
        for event in events(
            &Vec::from_iter(delivery.files.iter().map(|(_, file)| file)),
            &self.layout,
        ) {
            if event.operation == capture::letter(SourceOperation::Truncate) {
                self.truncated = self.truncated.max(event.sequence);
            } else if self
                .events
                .get(&event.key)
                .is_none_or(|known| known.sequence < event.sequence)
            {
                self.events.insert(event.key.clone(), event);
            }
        }
        self.positions.extend(delivery.positions.clone());
        self.version += 1;
    }

    /// No version has a row that never existed, has one twice, or loses a row that never changed.
    fn check(&mut self, name: &str, world: &World) {
        let mut state = world.lock();
        let name = state.tables[source_name(name)].shape.name;
        let mut seen = BTreeSet::new();
        for (_, row) in self.rows() {
            assert!(
                state.history.contains(&(name, row)),
                "{name} has the false row {row:?}"
            );
            assert!(seen.insert(row), "{name} has {row:?} twice");
        }
        let is_whole = PERMANENT
            .into_iter()
            .all(|id| seen.iter().any(|row| row.id == id));
        assert!(is_whole || !self.was_whole, "{name} has lost rows");
        self.was_whole = is_whole;
        state.target_rows.insert(name, seen.len());
    }

    fn corrections(&self, source: &[Staged], plan: &CopyPlan) -> Result<Vec<Staged>> {
        let mut file = EventFile::new(&self.layout, plan.epoch, &plan.directory);
        let source = events(&Vec::from_iter(source), &self.layout);
        for event in source
            .iter()
            .filter(|event| self.rows().all(|(_, row)| Some(row) != event.row))
        {
            let row = event.row.unwrap();
            let mut texts = vec![
                Some(row.id.to_string()),
                row.parent.map(|id| id.to_string()),
                Some(row.value.to_string()),
            ];
            texts.extend((!self.layout.has_key).then(|| Some(event.key.clone())));
            file.push(
                SourceOperation::Copy,
                plan.stamp(),
                &Vec::from_iter(texts.iter().map(|text| Cell::of(text.as_deref()))),
                None,
            )?;
        }
        for (key, row) in self
            .rows()
            .filter(|(_, row)| is_within(plan.ranges.as_ref(), row.id))
        {
            if source
                .iter()
                .all(|event| event.key != *key && event.row != Some(row))
            {
                file.delete(
                    plan.stamp(),
                    &vec![Cell::Text(key); self.layout.fields.len()],
                )?;
            }
        }
        Ok(Vec::from_iter(file.finish()?))
    }
}

impl Tables {
    pub(super) fn new(world: &World) -> Self {
        Self {
            world: world.clone(),
            once: true,
            capture: Capture::default(),
            saved: Capture::default(),
            polled: Capture::default(),
            saved_polled: Capture::default(),
            merged: Definition::default(),
            keeps_history: true,
            commit_time: Duration::ZERO,
            commits: BTreeMap::new(),
            stored: BTreeMap::new(),
            failed: BTreeMap::new(),
            lags: BTreeMap::new(),
            news: Vec::new(),
            level: None,
        }
    }

    /// Loses what a process has not saved.
    pub(super) fn restart(&mut self) {
        self.capture = self.saved.clone();
        self.failed.clear();
        self.polled = Capture::default();
        let now = self.world.lock().clock();
        for (table, saved) in &self.saved_polled.tables {
            if let Some(progress) = saved.poll_progress() {
                let mirror = Mirror::from_poll_progress(
                    saved.source.clone(),
                    progress,
                    self.next_version(table),
                    0,
                    now,
                );
                self.polled.tables.insert(table.clone(), mirror);
            }
        }
    }
}

impl Target for Tables {
    fn options(&self) -> Options {
        let (interval, compare_interval) = (Duration::from_secs(1), Duration::from_secs(3600));
        Options {
            once: self.once,
            interval,
            is_paced: false,
            reads_max: 4,
            rows_max: 4,
            compare_interval,
            once_rows_max: 0,
        }
    }

    fn elapsed(&self) -> Duration {
        self.world.lock().now
    }

    fn clock(&self) -> Box<dyn Fn() -> Duration + Send> {
        let world = self.world.clone();
        Box::new(move || world.lock().now)
    }

    fn after_batch(&mut self) -> bool {
        false
    }

    fn now_ms(&self) -> i64 {
        self.elapsed().as_millis() as i64
    }

    fn stopped(&self) -> BoxFuture<'static, Error> {
        std::future::pending().boxed()
    }

    fn scratch(&self) -> Result<TempDir> {
        Ok(TempDir::new().unwrap())
    }
}

impl Status for Tables {
    fn report(&mut self, news: News<'_>) {
        self.news.push(format!("{news:?}"));
    }

    fn warn<'a>(&'a mut self, table: &'a str, warning: Warning) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            panic!("{table}: {warning}");
        })
    }

    fn withdraw<'a>(&'a mut self, _: &'a str, _: &'a [WarningCode]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.world.step().map(drop) })
    }

    fn is_due(&self, table: &str) -> bool {
        self.failed
            .get(table)
            .is_none_or(|due| !self.once && *due <= self.elapsed())
    }

    fn has_failed(&self, table: &str) -> bool {
        self.failed.contains_key(table)
    }

    fn fail(&mut self, table: &str, error: &Error) {
        let awaits_tenant =
            MirrorName::parse(table).table == MERGED && error.code() == Code::Unavailable;
        assert!(
            awaits_tenant || error.code() == Code::Io,
            "{table}: {error}"
        );
        self.failed
            .insert(table.to_owned(), self.elapsed() + Duration::from_secs(4));
    }

    fn halt(&mut self, table: &str, cause: tidegate_change::pipeline::HaltCause, error: &Error) {
        panic!("{table} was halted for {cause:?}: {error}");
    }

    fn succeed(&mut self, table: &str) {
        self.failed.remove(table);
    }

    fn lag(&self, table: &str) -> Lag {
        self.lags.get(table).copied().unwrap_or_default()
    }

    fn set_lag(&mut self, table: &str, lag: Lag) {
        self.lags.insert(table.to_owned(), lag);
    }
}

impl Checkpoint for Tables {
    fn refresh(&mut self) -> BoxFuture<'_, Result<Refreshed>> {
        Box::pin(async move { self.world.step().map(|_| Refreshed::default()) })
    }

    /// Each logged table without an obstacle has exactly the rows that the world had at that position.
    fn note_level(&mut self, level: Level) -> bool {
        let Some(position) = level.position else {
            return false;
        };
        for (name, expected) in &self.world.lock().states[position.0 as usize - 2] {
            let name = mirror_name(name);
            if !level.obstacles.contains_key(&name) && self.capture.is_logged(&name) == Some(true) {
                let found: BTreeSet<_> = self.stored[&name].rows().map(|(_, row)| row).collect();
                assert_eq!(found, *expected, "{name} at {position}");
            }
        }
        level.obstacles.is_empty() && self.level.replace(position) != Some(position)
    }

    fn check_room(&self, _: &str, _: usize) -> Result<()> {
        Ok(())
    }

    fn save(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            drop(self.world.step()?);
            self.saved = self.capture.clone();
            self.saved_polled = self.polled.clone();
            Ok(())
        })
    }

    fn position(&self, table: &str, name: &str) -> Option<i64> {
        self.stored.get(table)?.positions.get(name).copied()
    }

    fn next_version(&self, table: &str) -> i64 {
        self.stored[table].version + 1
    }
}

impl Routing for Tables {
    fn needs_log(&self) -> bool {
        true
    }

    fn follows_log(&self, table: &str) -> bool {
        !self.world.lock().tables[source_name(table)].shape.is_polled
    }

    fn tables(&self) -> Vec<String> {
        self.world
            .lock()
            .tables
            .keys()
            .map(|name| (*name).to_owned())
            .collect()
    }

    fn route(&mut self, sources: &[String]) -> BTreeMap<String, Vec<usize>> {
        sources
            .iter()
            .cloned()
            .zip((0..).map(|position| vec![position]))
            .collect()
    }
}

impl mirror::Tables for Tables {
    fn selection(&self, _: &str) -> u64 {
        0
    }

    fn has_transform(&self, _: &str) -> bool {
        false
    }

    fn profile<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Profile>> {
        Box::pin(async move {
            Ok(Profile {
                is_faithful: true,
                filters_rows: false,
                can_compare: true,
                appends: false,
                keeps_history: self.keeps_history,
            })
        })
    }

    fn prepare<'a>(
        &'a mut self,
        table: &'a str,
        layout: &'a Layout,
        _: bool,
        _: mirror::StoredRows,
    ) -> BoxFuture<'a, Result<Prepared>> {
        Box::pin(async move {
            drop(self.world.step()?);
            let is_member = MirrorName::parse(table).table == MERGED;
            let is_joint = is_member && self.merged.prepare();
            let replaces = self.stored.contains_key(table);
            let stored = self
                .stored
                .entry(table.to_owned())
                .or_insert_with(|| Stored {
                    layout: layout.clone(),
                    events: BTreeMap::new(),
                    truncated: [0; 3],
                    positions: BTreeMap::new(),
                    version: 0,
                    was_whole: false,
                });
            Ok(Prepared {
                replaces,
                needs_snapshot: false,
                is_atomic: is_joint
                    || (replaces && (is_member || stored.layout != *layout || !layout.has_key)),
                is_joint,
            })
        })
    }

    fn alter<'a>(
        &'a mut self,
        table: &'a str,
        Alteration { layout, .. }: Alteration,
    ) -> BoxFuture<'a, Result<BoxFuture<'static, Result<Altered>>>> {
        Box::pin(async move {
            let duration = Duration::from_secs(self.world.step()?.below(6));
            self.stored.get_mut(table).unwrap().layout = layout;
            Ok(sleep(duration).map(|()| Ok(Altered::default())).boxed())
        })
    }

    fn alter_members<'a>(
        &'a mut self,
        _: &'a str,
        alterations: MemberAlterations,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Altered>>> {
        Box::pin(async move {
            drop(self.world.step()?);
            for (name, (alteration, _)) in alterations.members {
                self.stored.get_mut(&name).unwrap().layout = alteration.layout;
            }
            self.world.step().map(|_| BTreeMap::new())
        })
    }

    fn describe_members<'a>(
        &'a mut self,
        _: &'a str,
        layouts: BTreeMap<String, Layout>,
    ) -> BoxFuture<'a, Merged> {
        self.merged.needs_text = layouts.values().any(has_text);
        Box::pin(std::future::ready(Merged::default()))
    }

    fn remove_unused_columns<'a>(&'a mut self, table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { panic!("no source of {table} drops a column") })
    }

    fn convert<'a>(
        &'a self,
        _: &'a str,
        _: &'a Layout,
        file: Staged,
        _: bool,
    ) -> BoxFuture<'a, Result<Option<Staged>>> {
        Box::pin(async move { Ok(Some(file)) })
    }

    fn stored_rows<'a>(
        &'a self,
        table: &'a str,
        columns: &'a [String],
        _: Option<&'a Ranges>,
    ) -> BoxFuture<'a, Result<Option<BoxStream<'static, Result<RecordBatch>>>>> {
        Box::pin(async move {
            let rows = || self.stored[table].rows();
            let column = |name: &String| -> ArrayRef {
                match name.as_str() {
                    "id" => Arc::new(Int64Array::from_iter_values(rows().map(|(_, row)| row.id))),
                    "parent" => Arc::new(Int64Array::from_iter(rows().map(|(_, row)| row.parent))),
                    _ => Arc::new(StringArray::from_iter_values(Vec::from_iter(
                        rows().map(|(key, _)| key),
                    ))),
                }
            };
            let batch = RecordBatch::try_from_iter(columns.iter().map(|name| (name, column(name))))
                .unwrap();
            Ok(Some(futures::stream::iter([Ok(batch)]).boxed()))
        })
    }

    fn comparer<'a>(
        &'a self,
        table: &'a str,
        _: &'a Layout,
        plan: &'a CopyPlan,
    ) -> BoxFuture<'a, Result<Comparer>> {
        Box::pin(async move {
            let (stored, plan) = (self.stored[table].clone(), plan.clone());
            let duration = Duration::from_secs(self.world.step()?.below(4));
            let comparer: Comparer = Box::new(move |files| {
                sleep(duration)
                    .map(move |()| stored.corrections(&files, &plan))
                    .boxed()
            });
            Ok(comparer)
        })
    }

    fn commit(
        &mut self,
        deliveries: BTreeMap<String, Delivery>,
    ) -> BoxFuture<'_, Result<BTreeSet<String>>> {
        Box::pin(async move {
            let mut committed = BTreeSet::new();
            let world = self.world.clone();
            let is_faulty = move || {
                let mut state = world.lock();
                state.has_faults && state.below(40) == 0
            };
            // The members of a table are one batch.
            let tenants_fail = is_faulty() || !self.merged.commit(&deliveries);
            for (table, delivery) in deliveries {
                let fails = if MirrorName::parse(&table).table == MERGED {
                    tenants_fail
                } else {
                    is_faulty()
                };
                if fails {
                    self.fail(&table, &Error::new(Code::Io, "the store failed"));
                    continue;
                }
                let is_replaced = delivery.is_whole_copy && !self.follows_log(&table);
                self.world.lock().now += self.commit_time;
                *self.commits.entry(table.clone()).or_default() += 1;
                let stored = self.stored.get_mut(&table).unwrap();
                if is_replaced {
                    stored.events.clear();
                }
                stored.apply(&delivery);
                stored.check(&table, &self.world);
                self.succeed(&table);
                committed.insert(table);
            }
            self.world.step().map(|_| committed)
        })
    }
}
