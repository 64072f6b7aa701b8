//! Creates, alters, reads and writes the target tables of a mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tidegate_capture::mirror::{
    self, Alteration, Altered, Comparer, MemberAlterations, Merged, MirrorName, Prepared, Profile,
    StoredRows, Tables,
};
use tidegate_capture::{CopyPlan, Layout, Ranges, RowIds, Staged};
use tidegate_change::numbers::has_decimals;
use tidegate_change::spec::{
    OnInvalid, OnTruncate, OnUnrepresentable, ScdType, TableMode, TextComparisons,
};
use tidegate_change::{Code, Error, LastingWarnings, Result, WarningCode};
use tidegate_stream::spec::Target;
use tidegate_stream::staging::failed;

use super::{MirrorSession, entering};
use crate::progress::{self, HasDatabaseTable};
use crate::rows::{Corrector, MemberEvents, Stored, Transform, change_filter_of, events};
use crate::target;

impl MirrorSession {
    /// A table's transform, for a source with these columns.
    pub(super) async fn transform(
        &self,
        table: &str,
        layout: &Layout,
    ) -> Result<Option<Transform>> {
        match self.target(table) {
            Some(target) => Transform::of(&self.host, &self.spec, target, layout).await,
            None => Ok(None),
        }
    }

    /// Whether the pipeline file replaces the key of a table's source.
    pub(super) fn has_chosen_keys(&self, table: &str) -> Result<bool> {
        match self.target(table).filter(|target| !target.appends()) {
            Some(target) => Ok(!target.source_keys()?.is_empty()),
            None => Ok(false),
        }
    }

    /// The columns of the events that a table receives from such a source.
    pub(crate) async fn received(&self, table: &str, layout: &Layout) -> Result<Layout> {
        let transform = self.transform(table, layout).await?;
        Ok(transform.map_or_else(|| layout.clone(), |transform| transform.output))
    }

    async fn prepare_table(
        &mut self,
        table: &str,
        layout: &Layout,
        stored_rows: StoredRows,
    ) -> Result<Prepared> {
        let layout = self.received(table, layout).await?;
        let layout = self.marks.add_to(layout, table, self.target(table));
        let layout = self
            .with_decimals(table, layout, &BTreeMap::new(), &[])
            .await?;
        let followed = self.followed(table);
        if !stored_rows.are_replaced() {
            return target::prepare_addition(self, table, &layout, &followed).await;
        }
        let (spec, existed, is_atomic) =
            match target::begin_atomic_copy(self, table, &layout, &followed).await? {
                Some(spec) => (spec, true, true),
                None => {
                    let (spec, existed) = target::prepare(self, table, &layout, &followed).await?;
                    let digest = self.marks.digest(table);
                    self.progress(table).database_mut().marks_digest = digest;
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

impl Tables for MirrorSession {
    fn selection(&self, name: &str) -> u64 {
        self.selection_of(MirrorName::parse(name).table)
    }

    fn refuses_truncates(&self, name: &str) -> bool {
        self.target(MirrorName::parse(name).table)
            .is_some_and(|target| {
                target.on_truncate == OnTruncate::Fail
                    || (target.appends() && target.field("on_truncate").is_none())
            })
    }

    fn guards_rows(&self, name: &str) -> bool {
        let target = self.target(MirrorName::parse(name).table);
        target.is_some_and(Target::guards_rows)
    }

    fn has_kept_rows(&self, name: &str) -> Option<bool> {
        let table = MirrorName::parse(name).table;
        let is_append =
            self.stored(table).is_some() && self.target(table).is_some_and(Target::appends);
        if !is_append {
            return Some(false);
        }
        let progress = self.checkpoint.tables.get(table)?;
        progress.database().kept_rows.get(name).copied()
    }

    fn note_kept_rows(&mut self, name: &str, has_kept_rows: bool) {
        if self
            .target(MirrorName::parse(name).table)
            .is_some_and(Target::appends)
        {
            progress::note_kept_rows(&mut self.checkpoint, name, has_kept_rows);
        }
    }

    /// An earlier release warned when it copied the table, so the warning is missing only if the user has acknowledged it.
    fn accepts_missed_changes<'a>(
        &'a self,
        name: &'a str,
        code: WarningCode,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let table = MirrorName::parse(name).table;
            let progress = self.checkpoint.tables.get(table);
            if progress.is_some_and(|progress| progress.database().halts_at_missed_changes) {
                return Ok(false);
            }
            let (snapshot, _) = self.host.sink.latest(table).await?;
            let warnings: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
            Ok(warnings
                .into_vec()
                .iter()
                .all(|known| !known.warning.is(code)))
        })
    }

    fn reads_source(&self, name: &str, changes: &Staged) -> bool {
        let target = self.target(MirrorName::parse(name).table);
        target.is_some_and(|own| own.filter.is_some()) && entering::lacks_values(changes)
    }

    fn has_transform(&self, name: &str) -> bool {
        self.transform_of(MirrorName::parse(name).table).is_some()
    }

    fn note_filter_types<'a>(
        &'a mut self,
        name: &'a str,
        layout: &'a Layout,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.warn_of_new_filter(name, layout))
    }

    fn note_text_comparisons(&mut self, tables: BTreeMap<String, TextComparisons>) {
        self.marks
            .update(tables, |table| self.session.target(table).is_some());
    }

    fn store_text_comparisons<'a>(&'a mut self, table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.settle_columns(table))
    }

    fn takes_remote_files(&self, name: &str) -> bool {
        self.target(name)
            .is_some_and(|own| own.transform.is_none() && !own.appends())
    }

    fn hiding_change(&self, name: &str, source: &str) -> Result<Option<&'static str>> {
        self.identity_change(name, source)
    }

    fn hidden_fills<'a>(
        &'a self,
        name: &'a str,
        fills: &'a BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Option<String>>>> {
        Box::pin(self.mask_fills(MirrorName::parse(name).table, fills))
    }

    fn row_ids<'a>(&'a self, name: &'a str, layout: &'a Layout) -> BoxFuture<'a, Result<RowIds>> {
        Box::pin(self.choose_row_ids(MirrorName::parse(name).table, layout))
    }

    fn profile<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Profile>> {
        Box::pin(async move {
            let table = MirrorName::parse(name).table;
            let (_, spec) = self.host.sink.latest(table).await?;
            let target = self
                .target(table)
                .ok_or_else(|| Error::internal("unknown target table"))?;
            let appends = spec.mode == TableMode::Append;
            Ok(Profile {
                is_faithful: !appends
                    && target.filter.is_none()
                    && change_filter_of(&spec, target).is_none(),
                filters_rows: target.transform.is_some()
                    || !spec.expectations.is_empty()
                    || spec.apply_as_deletes.is_some()
                    || spec.on_invalid == OnInvalid::Quarantine
                    || spec.on_unrepresentable() == OnUnrepresentable::Quarantine,
                appends,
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
        stored_rows: StoredRows,
    ) -> BoxFuture<'a, Result<Prepared>> {
        Box::pin(async move {
            let MirrorName { table, source } = MirrorName::parse(name);
            self.check_origin(name, &layout.source)?;
            if self.stored(table).is_none() {
                self.progress(table).database_mut().halts_at_missed_changes = true;
            }
            let filter_warnings = Box::pin(self.check_filter(name, layout)).await?;
            let warnings = Box::pin(self.hide_before_copy(table, layout)).await?;
            let prepared = match source {
                _ if !stored_rows.are_replaced()
                    && (source.is_some() || self.has_transform(name)) =>
                {
                    return Err(Error::new(
                        Code::TableDiffers,
                        "a merged, filtered or transformed table cannot be compared instead",
                    ));
                }
                Some(source) => Box::pin(self.prepare_member(table, source)).await?,
                None => Box::pin(self.prepare_table(table, layout, stored_rows)).await?,
            };
            if prepared.replaces || prepared.is_atomic || !filter_warnings.is_empty() {
                Box::pin(self.replace_filter_warnings(name, filter_warnings)).await?;
            }
            for warning in warnings {
                self.session.warn(Some(table), warning).await?;
            }
            Box::pin(self.admit_copy(table, &layout.source)).await?;
            Box::pin(self.check_renamed_erasures(table, &layout.source, false)).await?;
            Box::pin(self.warn_of_exposure(table, &layout.source)).await?;
            // Nothing shows that such a key is unique, so all rows are checked before any is committed.
            let is_unchecked = !is_indexed && self.has_chosen_keys(table)?;
            Ok(Prepared {
                is_atomic: prepared.is_atomic || is_unchecked,
                ..prepared
            })
        })
    }

    fn alter<'a>(
        &'a mut self,
        name: &'a str,
        mut alteration: Alteration,
    ) -> BoxFuture<'a, Result<BoxFuture<'static, Result<Altered>>>> {
        Box::pin(async move {
            let now_ms = self.host.now_ms();
            let progress = self.progress(MirrorName::parse(name).table).database_mut();
            let source = alteration.layout.source.clone();
            progress.verify.samples.insert(source, now_ms);
            self.ensure_table(name, &alteration.layout.keys()).await?;
            target::hiding::hide_new_names(&self.host.sink, name, &self.followed(name)).await?;
            let digits = super::numbers::fill_digits(alteration.fills.iter());
            let layout = alteration.layout.clone();
            alteration.layout = self
                .with_decimals(name, layout, &digits, &alteration.renames)
                .await?;
            let (sink, table) = (self.host.sink.clone(), name.to_owned());
            let excluded = target::hiding::exclusions(self, name)?;
            Ok(async move { target::alter(&sink, &table, &alteration, &excluded).await }.boxed())
        })
    }

    fn alter_members<'a>(
        &'a mut self,
        table: &'a str,
        alterations: MemberAlterations,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Altered>>> {
        Box::pin(self.alter_merged(table, alterations))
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

    /// Applies the settings that the table itself cannot: `transform` and `mode: append`.
    fn convert<'a>(
        &'a self,
        name: &'a str,
        layout: &'a Layout,
        file: Staged,
        is_logged: bool,
    ) -> BoxFuture<'a, Result<Option<Staged>>> {
        Box::pin(async move {
            let table = MirrorName::parse(name).table;
            let Some(target) = self.target(table) else {
                return Ok(Some(file));
            };
            let directory = file.directory.clone();
            let file = Box::pin(self.complete_entering(name, layout, file)).await?;
            let file = match self.transform(table, layout).await? {
                Some(transform) => {
                    transform
                        .apply(
                            &file,
                            is_logged && !target.appends(),
                            &directory,
                            &self.evaluator,
                        )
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
            let MirrorName { table, source } = MirrorName::parse(name);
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
            // Events have the text of a number, which its decimal does not equal.
            let is_converted = |name: &str, stored| has_decimals(stored) && spec.marks_number(name);
            if !names.iter().all(|name| {
                kept.iter()
                    .any(|column| column.name == *name && !is_converted(name, &column.data_type))
            }) {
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
            let MirrorName { table, source } = MirrorName::parse(name);
            let (transform, directory) =
                (self.transform(table, layout).await?, plan.directory.clone());
            let stored = Stored::open(&self.host, table).await?.of_source(source);
            let received = transform.as_ref().map_or(layout, |own| &own.output);
            let member = source.map(|own| MemberEvents::of(own, received, &stored.resolved));
            let received = member.as_ref().map_or(received, |own| &own.layout);
            let corrector =
                Corrector::new(&self.host, stored, received, plan.clone()).with_limits(self, table);
            let evaluator = self.evaluator.clone();
            let compare = move |mut files: Vec<Staged>| async move {
                if let Some(transform) = transform {
                    for file in std::mem::take(&mut files) {
                        files.extend(
                            transform
                                .apply(&file, false, &directory, &evaluator)
                                .await?,
                        );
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
