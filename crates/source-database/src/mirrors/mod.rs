//! A pipeline's session as the target of a mirror.
//!
//! - `merged` keeps several source tables in one target, and `commit` makes one batch of them.
//! - `entering` reads the values that the log lacks of a row that enters a filter.

mod commit;
mod entering;
mod merged;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tempfile::TempDir;
use tidegate_capture::mirror::{
    self, Alteration, Altered, Comparer, Lag, Level, Merged, News, Options, Prepared, Profile,
    Refreshed, member_name, split_member,
};
use tidegate_capture::{CopyPlan, Layout, Ranges, Staged};
use tidegate_change::spec::{OnInvalid, OnTruncate, OnUnrepresentable, ScdType, TableMode};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_stream::checkpoint::parts;
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;
use tidegate_stream::staging::failed;

use self::merged::{Members, is_of_source, of_source};
use crate::progress::HasDatabase;
use crate::rows::{Corrector, MemberEvents, Stored, Transform, events, filter_of};
use crate::spec::DatabaseSettings;
use crate::target;

/// A session, with what a mirror keeps only while it runs.
pub(crate) struct MirrorSession {
    pub(crate) session: Session,
    /// The sources of each table that merges several.
    merged: BTreeMap<String, Members>,
}

impl Deref for MirrorSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for MirrorSession {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}

impl MirrorSession {
    pub(crate) fn new(session: Session) -> Self {
        Self {
            session,
            merged: BTreeMap::new(),
        }
    }

    /// A table's transform, for a source with these columns.
    async fn transform(&self, table: &str, layout: &Layout) -> Result<Option<Transform>> {
        match self.target(table) {
            Some(target) => Transform::of(&self.host, target, layout).await,
            None => Ok(None),
        }
    }

    /// The columns of the events that a table receives from such a source.
    pub(super) async fn received(&self, table: &str, layout: &Layout) -> Result<Layout> {
        let transform = self.transform(table, layout).await?;
        Ok(transform.map_or_else(|| layout.clone(), |transform| transform.output))
    }

    /// The mirrors of some tables.
    fn mirrors_of(&self, tables: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let (postgres, mysql) = (
            &self.checkpoint.database().postgres,
            &self.checkpoint.database().mysql,
        );
        let names = |table: String| [postgres.mirror_names(&table), mysql.mirror_names(&table)];
        tables.into_iter().flat_map(names).flatten().collect()
    }

    async fn prepare_table(&mut self, table: &str, layout: &Layout) -> Result<Prepared> {
        let layout = self.received(table, layout).await?;
        let (spec, existed, is_atomic) =
            match target::begin_atomic_copy(self, table, &layout).await? {
                Some(spec) => (spec, true, true),
                None => {
                    let (spec, existed) = target::prepare(self, table, &layout).await?;
                    // Rows without a key get new ids, so the old ones would go first.
                    (spec, existed, existed && !layout.has_key)
                }
            };
        Ok(Prepared {
            is_atomic,
            ..target::prepared(&spec, existed)
        })
    }
}

impl mirror::Target for MirrorSession {
    fn options(&self) -> Options {
        let (trigger, compare) = (self.spec.trigger, self.spec.compare());
        Options {
            once: self.options.once,
            interval: trigger.interval,
            reads_max: self.spec.copy_connections(),
            rows_max: trigger.max_events.get(),
            compare_interval: compare.interval,
            once_rows_max: compare.once_max_rows,
        }
    }

    fn elapsed(&self) -> Duration {
        self.host.elapsed()
    }

    fn now_ms(&self) -> i64 {
        self.host.now_ms()
    }

    fn stopped(&self) -> BoxFuture<'static, Error> {
        let stop = self.options.stop.clone();
        async move {
            let Err(error) = stop
                .guard(std::future::pending::<Result<std::convert::Infallible>>())
                .await;
            error
        }
        .boxed()
    }

    fn scratch(&self) -> Result<TempDir> {
        self.host.scratch()
    }

    fn refresh(&mut self) -> BoxFuture<'_, Result<Refreshed>> {
        Box::pin(async move {
            let rewound = self.session.refresh().await?;
            let changed = std::mem::take(&mut self.checked);
            Ok(Refreshed {
                rewound: self.mirrors_of(rewound),
                changed: self.mirrors_of(changed),
            })
        })
    }

    fn note_level(&mut self, level: Level) -> bool {
        let mysql = &self.checkpoint.database().mysql;
        let position = match level {
            Level::Reached(at) if mysql.is_unused() => Ok((at.0, at.to_string())),
            Level::Reached(at) => Ok((at.0, mysql.log.bookmark(at).text())),
            Level::Blocked(reason) => Err(reason),
        };
        self.session.note_position(position)
    }

    /// A table that exists has been admitted before.
    fn check_room(&self, table: &str, bytes: usize) -> Result<()> {
        match self.stored(table) {
            Some(_) => Ok(()),
            None => parts::check_room(&self.host.sink.local_state(), None, bytes),
        }
    }

    fn save(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.session.save())
    }

    fn report(&mut self, news: News<'_>) {
        let (name, message) = match news {
            News::Notice(text) => return self.notify(Event::Notice(text)),
            News::Progress(name, message) | News::Event(name, message) => (name, message),
        };
        let (table, source) = split_member(name);
        let message = match source.filter(|own| !message.contains(own)) {
            Some(source) => format!("{source}: {message}"),
            None => message.to_owned(),
        };
        self.notify(Event::Progress(&format!("table {table}: {message}")));
        if matches!(news, News::Event(..)) {
            let event = PipelineEvent::new(self.host.now_ms(), PipelineEventKind::Schema, &message);
            self.note(PipelineEvent {
                table: Some(table.to_owned()),
                ..event
            });
        }
    }

    fn warn<'a>(&'a mut self, name: &'a str, warning: Warning) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match split_member(name) {
                (table, Some(source)) => {
                    self.session
                        .warn(Some(table), of_source(source, warning))
                        .await
                }
                (table, None) => self.session.warn(Some(table), warning).await,
            }
        })
    }

    fn withdraw<'a>(
        &'a mut self,
        name: &'a str,
        codes: &'a [WarningCode],
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (table, source) = split_member(name);
            let has_ended = |warning: &Warning| {
                codes.iter().any(|code| warning.is(*code))
                    && source.is_none_or(|own| is_of_source(own, warning))
            };
            Box::pin(self.host.sink.tables().withdraw(table, has_ended)).await
        })
    }

    fn tables(&self) -> Vec<String> {
        let tables = self.logged_tables().into_iter();
        tables
            .flat_map(|table| self.wanted_mirrors(table))
            .collect()
    }

    fn follows_log(&self, name: &str) -> bool {
        let (table, source) = split_member(name);
        self.target(table).is_some_and(|own| own.poll.is_none())
            && self.is_merged(table) == source.is_some()
            && self.is_selected(name)
    }

    fn is_selected(&self, name: &str) -> bool {
        let (table, Some(source)) = split_member(name) else {
            return self.target(name).is_some();
        };
        let progress = self.checkpoint.tables.get(table);
        // A source that was dropped is no longer listed, but its last changes are still to come.
        progress.is_some_and(|own| own.sources.contains(source))
            || self
                .spec
                .targets(source)
                .iter()
                .any(|own| own.name == table)
    }

    fn route(&mut self, sources: &[String]) -> BTreeMap<String, Vec<usize>> {
        self.session.forget_sources_except(
            &sources
                .iter()
                .cloned()
                .chain(self.session.polled_sources())
                .collect(),
        );
        let mut routes = BTreeMap::<_, Vec<_>>::new();
        for (position, source) in sources.iter().enumerate() {
            for table in self.session.route(source) {
                routes.entry(table).or_default().push(position);
            }
        }
        for (table, positions) in std::mem::take(&mut routes) {
            match self.decide_merge(&table, positions.len()) {
                true => positions.into_iter().for_each(|at| {
                    routes
                        .entry(member_name(&table, &sources[at]))
                        .or_default()
                        .push(at);
                }),
                false => drop(routes.insert(table, positions)),
            }
        }
        routes
    }

    fn is_due(&self, table: &str) -> bool {
        self.session.is_due(table)
    }

    fn has_failed(&self, table: &str) -> bool {
        self.session.has_failed(table)
    }

    fn fail(&mut self, table: &str, error: &Error) {
        self.session.fail(table, error);
    }

    fn succeed(&mut self, table: &str) {
        self.session.succeed(table);
    }

    fn lag(&self, name: &str) -> Lag {
        match split_member(name) {
            (table, Some(_)) => self.member_lag(table, name),
            (table, None) => self
                .checkpoint
                .tables
                .get(table)
                .map(|own| own.lag)
                .unwrap_or_default(),
        }
    }

    fn set_lag(&mut self, name: &str, lag: Lag) {
        match split_member(name) {
            (table, Some(_)) => self.set_member_lag(table, name, lag),
            (table, None) => self.progress(table).lag = lag,
        }
    }

    fn position(&self, mirror: &str, name: &str) -> Option<i64> {
        self.session
            .position(split_member(mirror).0, &self.position_name(mirror, name))
    }

    fn next_version(&self, name: &str) -> i64 {
        self.stored(split_member(name).0)
            .map_or(0, |state| state.next_version().0.cast_signed())
    }

    fn selection(&self, name: &str) -> u64 {
        self.selection_of(split_member(name).0)
    }

    fn reads_source(&self, name: &str, changes: &Staged) -> bool {
        let target = self.target(split_member(name).0);
        target.is_some_and(|own| own.filter.is_some()) && entering::lacks_values(changes)
    }

    fn has_transform(&self, name: &str) -> bool {
        self.transform_of(split_member(name).0).is_some()
    }

    fn takes_remote_files(&self, name: &str) -> bool {
        self.target(name)
            .is_some_and(|own| own.transform.is_none() && !own.appends())
    }

    fn profile<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Profile>> {
        Box::pin(async move {
            let (table, _) = split_member(name);
            let (_, spec) = self.host.sink.latest(table).await?;
            let target = self
                .target(table)
                .ok_or_else(|| Error::internal("unknown target table"))?;
            let appends = spec.mode == TableMode::Append;
            Ok(Profile {
                is_faithful: !appends
                    && target.filter.is_none()
                    && filter_of(&spec, target).is_none(),
                filters_rows: target.transform.is_some()
                    || !spec.expectations.is_empty()
                    || spec.apply_as_deletes.is_some()
                    || spec.on_invalid == OnInvalid::Quarantine
                    || spec.on_unrepresentable == OnUnrepresentable::Quarantine,
                can_compare: !appends && target.on_truncate != OnTruncate::Ignore,
                keeps_history: spec.stored_as_scd_type == ScdType::Two || spec.is_soft_delete(),
            })
        })
    }

    fn prepare<'a>(
        &'a mut self,
        name: &'a str,
        layout: &'a Layout,
        is_indexed: bool,
    ) -> BoxFuture<'a, Result<Prepared>> {
        Box::pin(async move {
            let (table, source) = split_member(name);
            let prepared = match source {
                Some(source) => Box::pin(self.prepare_member(table, source)).await?,
                None => Box::pin(self.prepare_table(table, layout)).await?,
            };
            let chosen = self
                .target(table)
                .map(tidegate_stream::spec::Target::source_keys)
                .transpose()?;
            if chosen.is_some_and(|keys| !keys.is_empty()) && !is_indexed {
                let message = "`keys` is not the source's primary key; unless a unique index covers it, rows that share a \
                    key overwrite each other, which `tidegate pipeline verify` reports";
                self.session
                    .warn(
                        Some(table),
                        Warning::new(WarningCode::UncheckedKey, message),
                    )
                    .await?;
            }
            Ok(prepared)
        })
    }

    fn alter<'a>(
        &'a mut self,
        name: &'a str,
        alteration: Alteration,
    ) -> BoxFuture<'a, Result<BoxFuture<'static, Result<Altered>>>> {
        Box::pin(async move {
            if let (table, Some(_)) = split_member(name) {
                let altered = Box::pin(self.alter_member(table, alteration)).await;
                return Ok(std::future::ready(altered).boxed());
            }
            self.ensure_table(name, &alteration.layout.keys()).await?;
            target::listed::note_alter(self, name, &alteration).await?;
            let (sink, table) = (self.host.sink.clone(), name.to_owned());
            let excluded = target::listed::exclusions(self, name)?;
            Ok(async move { target::alter(&sink, &table, &alteration, &excluded).await }.boxed())
        })
    }

    fn describe_members<'a>(
        &'a mut self,
        table: &'a str,
        layouts: BTreeMap<String, Layout>,
    ) -> BoxFuture<'a, Merged> {
        Box::pin(self.note_members(table, layouts))
    }

    fn remove_unused_columns<'a>(&'a mut self, table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.ensure_table(table, &[]).await?;
            Box::pin(self.drop_unused_columns(table)).await
        })
    }

    /// Applies the settings that the table itself cannot: `on_truncate: fail`, `transform` and `mode: append`.
    fn convert<'a>(
        &'a self,
        name: &'a str,
        layout: &'a Layout,
        file: Staged,
        is_logged: bool,
    ) -> BoxFuture<'a, Result<Option<Staged>>> {
        Box::pin(async move {
            let (table, source) = split_member(name);
            let Some(target) = self.target(table) else {
                return Ok(Some(file));
            };
            if is_logged
                && target.on_truncate == OnTruncate::Fail
                && events::has_truncate(&file).await?
            {
                let name = self.spec.name();
                let source = source
                    .map(|own| format!(" --source {own}"))
                    .unwrap_or_default();
                return Err(Error::new(Code::TruncateRefused, "the source table was truncated").with_hint(format!(
                    "to accept that, run `tidegate pipeline recopy {name} --table {table}{source}`; to keep the rows, set on_truncate: ignore"
                )));
            }
            let directory = file
                .path
                .parent()
                .map(std::path::Path::to_owned)
                .unwrap_or_default();
            let file = Box::pin(self.complete_entering(name, layout, file)).await?;
            let file = match self.transform(table, layout).await? {
                Some(transform) => {
                    transform
                        .apply(&file, is_logged && !target.appends(), &directory)
                        .await?
                }
                None => Some(file),
            };
            match file {
                Some(file) if target.appends() => {
                    events::without_old_keys(&file, layout, &directory).await
                }
                file => Ok(file),
            }
        })
    }

    fn stored_rows<'a>(
        &'a self,
        name: &'a str,
        columns: &'a [String],
        ranges: Option<&'a Ranges>,
    ) -> BoxFuture<'a, Result<Option<BoxStream<'static, Result<RecordBatch>>>>> {
        Box::pin(async move {
            let (table, source) = split_member(name);
            let stored = Stored::open(&self.host, table).await?.of_source(source);
            if columns
                .iter()
                .any(|own| self.has_other_type(name, &stored, own))
            {
                return Ok(None);
            }
            let (spec, kept) = (&stored.resolved.spec, stored.resolved.layout()?.columns);
            let names: Vec<String> = columns
                .iter()
                .map(|name| target::renamed(spec, name).to_owned())
                .collect();
            if !names
                .iter()
                .all(|name| kept.iter().any(|column| column.name == *name))
            {
                return Ok(None);
            }
            let rows = stored.rows(names, ranges)?;
            let fields = rows.schema().fields().iter().zip(columns);
            let schema = Arc::new(Schema::new(Vec::from_iter(
                fields.map(|(field, name)| (**field).clone().with_name(name)),
            )));
            let rename = move |batch: Result<RecordBatch>| {
                RecordBatch::try_new(Arc::clone(&schema), batch?.columns().to_vec()).map_err(failed)
            };
            Ok(Some(rows.into_stream().map(rename).boxed()))
        })
    }

    fn comparer<'a>(
        &'a self,
        name: &'a str,
        layout: &'a Layout,
        plan: &'a CopyPlan,
    ) -> BoxFuture<'a, Result<Comparer>> {
        Box::pin(async move {
            let (table, source) = split_member(name);
            let (transform, directory) =
                (self.transform(table, layout).await?, plan.directory.clone());
            let stored = Stored::open(&self.host, table).await?.of_source(source);
            let received = transform.as_ref().map_or(layout, |own| &own.output);
            let member = source.map(|own| MemberEvents::of(own, received, &stored.resolved));
            let received = member.as_ref().map_or(received, |own| &own.layout);
            let corrector = Corrector::new(&self.host, stored, received, plan.clone());
            let compare = move |mut files: Vec<Staged>| async move {
                if let Some(transform) = transform {
                    for file in std::mem::take(&mut files) {
                        files.extend(transform.apply(&file, false, &directory).await?);
                    }
                }
                if let Some(member) = member {
                    files = member.convert_files(files).await?;
                }
                Ok(corrector.run(files).await?.0)
            };
            let comparer: Comparer = Box::new(move |files| compare(files).boxed());
            Ok(comparer)
        })
    }

    fn commit(
        &mut self,
        delivered: BTreeMap<String, mirror::Delivery>,
    ) -> BoxFuture<'_, Result<BTreeSet<String>>> {
        Box::pin(self.commit_mirrors(delivered))
    }
}
