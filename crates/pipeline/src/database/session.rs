//! A pipeline's session as the target of a mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tempfile::TempDir;
use tidegate_apply::SourceInput;
use tidegate_capture::mirror::{
    self, Altered, Comparer, Lag, Level, News, Options, Prepared, Profile, Refreshed,
};
use tidegate_capture::{CopyPlan, Layout, Ranges, Staged};
use tidegate_change::spec::{OnInvalid, OnTruncate, OnUnrepresentable, ScdType, TableMode};
use tidegate_change::{Code, Error, Result, Warning};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_decode::FileFormat;

use super::corrections::{Corrector, Stored};
use super::transform::Transform;
use super::{events, target};
use crate::parts;
use crate::run::Event;
use crate::session::{Delivery, Session};
use crate::staging::failed;
use crate::staging::source_file;
use crate::verify::filter_of;

impl Session {
    /// A table's transform, for a source with these columns.
    async fn transform(&self, table: &str, layout: &Layout) -> Result<Option<Transform>> {
        match self.target(table) {
            Some(target) => Transform::of(&self.host, target, layout).await,
            None => Ok(None),
        }
    }

    /// The columns of the events that a table receives from such a source.
    async fn received(&self, table: &str, layout: &Layout) -> Result<Layout> {
        let transform = self.transform(table, layout).await?;
        Ok(transform.map_or_else(|| layout.clone(), |transform| transform.output))
    }

    async fn delivery(&mut self, table: &str, delivered: &mirror::Delivery) -> Result<Delivery> {
        let replacement = match delivered.is_whole_copy {
            true => {
                target::end_atomic_copy(
                    self,
                    table,
                    &self.received(table, &delivered.layout).await?,
                    !delivered.files.is_empty(),
                )
                .await?
            }
            false => None,
        };
        let file = |(name, file): &(String, Staged)| {
            source_file(
                name,
                SourceInput::Path(file.path.to_path_buf()),
                Some(FileFormat::Arrow),
            )
        };
        Ok(Delivery {
            files: delivered.files.iter().map(file).collect(),
            positions: delivered.positions.clone(),
            keys: delivered.layout.keys(),
            invalid_rows: delivered.invalid_rows.clone(),
            replacement: replacement.map(Box::new),
            ..Delivery::default()
        })
    }
}

#[async_trait]
impl mirror::Target for Session {
    fn options(&self) -> Options {
        let (trigger, compare) = (self.spec.trigger, self.spec.compare());
        Options {
            once: self.options.once,
            interval: trigger.interval,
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

    async fn refresh(&mut self) -> Result<Refreshed> {
        Ok(Refreshed {
            rewound: BTreeSet::from_iter(Self::refresh(self).await?),
            changed: std::mem::take(&mut self.checked),
        })
    }

    fn note_level(&mut self, level: Level) -> bool {
        Self::note_level(self, level)
    }

    /// A table that exists has been admitted before.
    fn check_room(&self, table: &str, bytes: usize) -> Result<()> {
        match self.stored(table) {
            Some(_) => Ok(()),
            None => parts::check_room(&self.host.sink.local_state(), None, bytes),
        }
    }

    async fn save(&mut self) -> Result<()> {
        Self::save(self).await
    }

    fn report(&mut self, news: News<'_>) {
        match news {
            News::Notice(text) => self.notify(Event::Notice(text)),
            News::Progress(table, message) | News::Event(table, message) => {
                self.notify(Event::Progress(&format!("table {table}: {message}")));
            }
        }
        if let News::Event(table, message) = news {
            let event = PipelineEvent::new(self.host.now_ms(), PipelineEventKind::Schema, message);
            self.note(PipelineEvent {
                table: Some(table.to_owned()),
                ..event
            });
        }
    }

    async fn warn(&mut self, table: &str, warning: Warning) -> Result<()> {
        Self::warn(self, Some(table), warning).await
    }

    async fn withdraw(&mut self, table: &str, codes: &[&str]) -> Result<()> {
        let codes: Vec<String> = codes.iter().map(|code| (*code).to_owned()).collect();
        Box::pin(self.host.sink.tables().acknowledge(table, &codes))
            .await
            .map(drop)
    }

    fn tables(&self) -> Vec<String> {
        self.logged_tables()
    }

    fn follows_log(&self, table: &str) -> bool {
        self.target(table).is_some_and(|own| own.poll.is_none())
    }

    fn is_selected(&self, table: &str) -> bool {
        self.target(table).is_some()
    }

    fn route(&mut self, sources: &[String]) -> BTreeMap<String, Vec<usize>> {
        self.forget_sources_except(
            &sources
                .iter()
                .cloned()
                .chain(self.polled_sources())
                .collect(),
        );
        let mut routes = BTreeMap::<_, Vec<_>>::new();
        for (position, source) in sources.iter().enumerate() {
            for table in Self::route(self, source) {
                routes.entry(table).or_default().push(position);
            }
        }
        routes
    }

    fn is_due(&self, table: &str) -> bool {
        Self::is_due(self, table)
    }

    fn has_failed(&self, table: &str) -> bool {
        self.checkpoint
            .tables
            .get(table)
            .is_some_and(|progress| progress.error.is_some())
    }

    fn fail(&mut self, table: &str, error: &Error) {
        Self::fail(self, table, error);
    }

    fn succeed(&mut self, table: &str) {
        Self::succeed(self, table);
    }

    fn lag(&mut self, table: &str) -> &mut Lag {
        &mut self.progress(table).lag
    }

    fn position(&self, table: &str, name: &str) -> Option<i64> {
        Self::position(self, table, name)
    }

    fn next_version(&self, table: &str) -> i64 {
        self.stored(table)
            .map_or(0, |state| state.next_version().0.cast_signed())
    }

    fn selection(&self, table: &str) -> u64 {
        self.selection_of(table)
    }

    fn has_transform(&self, table: &str) -> bool {
        self.transform_of(table).is_some()
    }

    async fn profile(&self, table: &str) -> Result<Profile> {
        let (_, spec) = self.host.sink.latest(table).await?;
        let target = self
            .target(table)
            .ok_or_else(|| Error::internal("unknown target table"))?;
        let appends = spec.mode == TableMode::Append;
        Ok(Profile {
            is_faithful: !appends && filter_of(&spec, target).is_none(),
            filters_rows: target.transform.is_some()
                || !spec.expectations.is_empty()
                || spec.apply_as_deletes.is_some()
                || spec.on_invalid == OnInvalid::Quarantine
                || spec.on_unrepresentable == OnUnrepresentable::Quarantine,
            can_compare: !appends && target.on_truncate != OnTruncate::Ignore,
        })
    }

    async fn prepare(
        &mut self,
        table: &str,
        layout: &Layout,
        is_indexed: bool,
    ) -> Result<Prepared> {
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
        let chosen = self
            .target(table)
            .map(crate::spec::Target::source_keys)
            .transpose()?;
        if chosen.is_some_and(|keys| !keys.is_empty()) && !is_indexed {
            let message = "`keys` is not the source's primary key; unless a unique index covers it, rows that share a \
                key overwrite each other, which `tidegate pipeline verify` reports";
            Self::warn(self, Some(table), Warning::new("UNCHECKED_KEY", message)).await?;
        }
        Ok(Prepared {
            // The other modes never raise the sequence of a stored row, so the copy's truncate would remove it.
            replaces: existed && spec.mode == TableMode::Cdc,
            needs_snapshot: spec.stored_as_scd_type != ScdType::One
                || spec.mode == TableMode::Append,
            is_atomic,
        })
    }

    async fn alter(
        &mut self,
        table: &str,
        layout: Layout,
        renames: Vec<(String, String)>,
        fills: BTreeMap<String, String>,
    ) -> Result<BoxFuture<'static, Result<Altered>>> {
        self.ensure_table(table, &layout.keys()).await?;
        let (sink, table) = (self.host.sink.clone(), table.to_owned());
        Ok(async move { target::alter(&sink, &table, &layout, &renames, &fills).await }.boxed())
    }

    /// Applies the settings that the table itself cannot: `on_truncate: fail`, `transform` and `mode: append`.
    async fn convert(
        &self,
        table: &str,
        layout: &Layout,
        file: Staged,
        is_logged: bool,
    ) -> Result<Option<Staged>> {
        let Some(target) = self.target(table) else {
            return Ok(Some(file));
        };
        if is_logged
            && target.on_truncate == OnTruncate::Fail
            && events::has_truncate(&file).await?
        {
            let name = self.spec.name();
            return Err(Error::new(Code::TruncateRefused, "the source table was truncated").with_hint(format!(
                "to accept that, run `tidegate pipeline recopy {name} --table {table}`; to keep the rows, set on_truncate: ignore"
            )));
        }
        let directory = file
            .path
            .parent()
            .map(std::path::Path::to_owned)
            .unwrap_or_default();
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
    }

    async fn stored_rows(
        &self,
        table: &str,
        columns: &[String],
        ranges: Option<&Ranges>,
    ) -> Result<Option<BoxStream<'static, Result<RecordBatch>>>> {
        let stored = Stored::open(&self.host, table).await?;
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
    }

    async fn comparer(&self, table: &str, layout: &Layout, plan: &CopyPlan) -> Result<Comparer> {
        let (transform, directory) = (self.transform(table, layout).await?, plan.directory.clone());
        let received = transform
            .as_ref()
            .map_or(layout, |transform| &transform.output);
        let corrector = Corrector::new(&self.host, table, received, plan.clone()).await?;
        let compare = move |mut files: Vec<Staged>| async move {
            if let Some(transform) = transform {
                for file in std::mem::take(&mut files) {
                    files.extend(transform.apply(&file, false, &directory).await?);
                }
            }
            Ok(corrector.run(files).await?.0)
        };
        Ok(Box::new(move |files| compare(files).boxed()))
    }

    async fn commit(
        &mut self,
        delivered: BTreeMap<String, mirror::Delivery>,
    ) -> Result<BTreeSet<String>> {
        let mut deliveries = BTreeMap::new();
        for (table, delivery) in &delivered {
            match Box::pin(self.delivery(table, delivery)).await {
                Ok(delivery) => drop(deliveries.insert(table.clone(), delivery)),
                Err(error) if matches!(error.code(), Code::Cancelled | Code::Fenced) => {
                    return Err(error);
                }
                Err(error) => Self::fail(self, table, &error),
            }
        }
        Self::commit(self, deliveries).await
    }
}
