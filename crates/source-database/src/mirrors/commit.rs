//! Commits the deliveries of a mirror. Those of a merged table's members become one batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_capture::Staged;
use tidegate_capture::mirror::{self, MirrorName};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Code, Error, Kind, LastingWarnings, Result, Warning, WarningCode};
use tidegate_decode::FileFormat;
use tidegate_engine::StagedRange;
use tidegate_stream::host::blocking;
use tidegate_stream::session::Delivery;
use tidegate_stream::staging::source_file;

use super::{MirrorSession, parking};
use crate::rows::{FieldDigits, MemberEvents, events, renamed};
use crate::target;

const ROUNDED: &str = "a value has more fraction digits than the column's type, and was rounded; to keep them, choose \
    a larger scale in the `numeric` setting, or remove it";

/// What a table receives, by the name of each mirror.
pub(super) type Shares = Vec<(String, Arc<mirror::Delivery>)>;

/// The events in memory, and then those in the file.
pub(super) fn arrow_sources(name: &str, file: &Staged) -> Vec<SourceFile> {
    let held = (!file.held.batches.is_empty()).then(|| SourceInput::Rows(Arc::clone(&file.held)));
    let written = file
        .path
        .as_ref()
        .map(|path| SourceInput::Path(path.to_path_buf()));
    let inputs = held.into_iter().chain(written);
    inputs
        .map(|input| source_file(name, input, Some(FileFormat::Arrow)))
        .collect()
}

impl MirrorSession {
    /// Returns the mirrors that committed. The failures of the others are recorded.
    pub(super) async fn commit_mirrors(
        &mut self,
        mut delivered: BTreeMap<String, mirror::Delivery>,
    ) -> Result<BTreeSet<String>> {
        for (name, mut delivery) in std::mem::take(&mut delivered) {
            match Box::pin(self.review_delivery(&name, &mut delivery)).await {
                Ok(()) => drop(delivered.insert(name, delivery)),
                Err(error) if error.code().is_interruption() => return Err(error),
                Err(error) if error.code() == Code::DuplicateKey => {
                    self.session
                        .stops_mut()
                        .halt(&name, HaltCause::DuplicateKeys, &error);
                }
                Err(error) => self.stops_mut().fail(&name, &error),
            }
        }

        let ranges: BTreeMap<_, _> = delivered
            .iter_mut()
            .filter_map(|(name, delivery)| Some((name.clone(), delivery.take_large_range()?)))
            .collect();
        let copying = Vec::from_iter(ranges.keys().cloned());
        let committed = Box::pin(self.commit_together(ranges)).await?;
        for name in copying {
            if !committed.contains(&name) {
                delivered.remove(&name);
            } else if let Err(error) = self
                .continue_after_commit(MirrorName::parse(&name).table)
                .await
            {
                delivered.remove(&name);
                self.stops_mut().fail(&name, &error);
            }
        }
        Box::pin(self.commit_together(delivered)).await
    }

    /// Parks the events of a halted table, and checks that a whole copy has each value of `keys` once.
    async fn review_delivery(&self, name: &str, delivery: &mut mirror::Delivery) -> Result<()> {
        if self.stops().is_parking(name) {
            return parking::park_events(delivery);
        }
        let table = MirrorName::parse(name).table;
        if !delivery.is_whole_copy || self.is_polled(table) || !self.has_chosen_keys(table)? {
            return Ok(());
        }
        let layout = self.received(table, &delivery.layout).await?;
        let files = Vec::from_iter(delivery.files.iter().map(|(_, file)| events::read(file)));
        let memory = self.host.sink.tables().memory().queries();
        events::require_unique_keys(files, &layout, memory).await
    }

    async fn commit_together(
        &mut self,
        delivered: BTreeMap<String, mirror::Delivery>,
    ) -> Result<BTreeSet<String>> {
        let mut committed = BTreeSet::from_iter(delivered.keys().cloned());
        let mut tables = BTreeMap::<String, Shares>::new();
        for (name, delivery) in delivered {
            let shares = tables
                .entry(MirrorName::parse(&name).table.to_owned())
                .or_default();
            shares.push((name, Arc::new(delivery)));
        }
        let mut errors = Vec::new();
        for (table, error) in Box::pin(self.commit_shares(&tables)).await? {
            let shares = tables.remove(&table).unwrap_or_default();
            let is_joint = shares.iter().any(|(_, own)| own.is_joint);
            if shares.len() == 1 || is_joint || error.kind() != Kind::Invalid {
                errors.push((shares, error));
                continue;
            }
            // The rows of one source may be the cause, and must not stop the others.
            for share in shares {
                self.reread(&table).await?;
                let mut alone = BTreeMap::from([(table.clone(), vec![share])]);
                let error = Box::pin(self.commit_shares(&alone)).await?.remove(&table);
                errors.extend(alone.remove(&table).zip(error));
            }
        }
        for (shares, error) in errors {
            for (name, _) in shares {
                committed.remove(&name);
                self.stops_mut().fail(&name, &error);
            }
        }
        Ok(committed)
    }

    /// Returns the errors of the tables that did not commit.
    async fn commit_shares(
        &mut self,
        tables: &BTreeMap<String, Shares>,
    ) -> Result<BTreeMap<String, Error>> {
        let (mut deliveries, mut errors, mut converted) =
            (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (table, shares) in tables {
            match Box::pin(self.table_delivery(table, shares, &mut converted)).await {
                Ok(delivery) => drop(deliveries.insert(table.clone(), delivery)),
                Err(error) if error.code().is_interruption() => {
                    return Err(error);
                }
                Err(error) => drop(errors.insert(table.clone(), error)),
            }
        }
        errors.append(&mut self.try_commit(deliveries).await?);
        for (table, shares) in tables {
            if !errors.contains_key(table)
                && let Err(error) = Box::pin(self.warn_of_rounding(table, shares)).await
            {
                if error.code().is_interruption() {
                    return Err(error);
                }
                self.stops_mut().fail(table, &error);
            }
        }
        Ok(errors)
    }

    /// Makes room in a table for the values of its shares, and turns those into one delivery.
    async fn table_delivery(
        &mut self,
        table: &str,
        shares: &Shares,
        converted: &mut Vec<Staged>,
    ) -> Result<Delivery> {
        Box::pin(self.check_representable(table, shares)).await?;
        let digits = Box::pin(self.fit_numbers(table, shares)).await?;
        match shares.as_slice() {
            [(name, only)] if name == table => Box::pin(self.delivery(table, only, &digits)).await,
            _ => Box::pin(self.merged_delivery(table, shares, &digits, converted)).await,
        }
    }

    /// Warns of each stored column with a rounded value. A warning is a commit, so a known one is not repeated.
    async fn warn_of_rounding(&mut self, table: &str, shares: &Shares) -> Result<()> {
        let mut fields = BTreeSet::<&String>::new();
        for (_, share) in shares {
            fields.extend(share.files.iter().flat_map(|(_, file)| &file.rounded));
            fields.extend(share.remote.iter().flat_map(|file| &file.rounded));
        }
        if fields.is_empty() || self.stored(table).is_none() {
            return Ok(());
        }
        let (snapshot, spec) = self.host.sink.latest(table).await?;
        let mut known: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
        let stored = self
            .host
            .sink
            .resolved(table)
            .await?
            .layout()?
            .table_schema();
        for field in fields {
            let column = renamed(&spec, field);
            let is_stored = stored.index_of(column).is_ok() && !spec.mask.contains_key(column);
            let warning = Warning::new(WarningCode::ValueRounded, ROUNDED).in_column(column);
            if is_stored && known.record(&warning, self.host.now_ms()) {
                self.warn(Some(table), warning).await?;
            }
        }
        Ok(())
    }

    async fn delivery(
        &mut self,
        table: &str,
        delivered: &mirror::Delivery,
        digits: &FieldDigits,
    ) -> Result<Delivery> {
        let files = delivered
            .files
            .iter()
            .flat_map(|(name, file)| arrow_sources(name, file));
        let (mut files, mut replacement) = (Vec::from_iter(files), None);
        for file in &delivered.remote {
            let range = file.handle.downcast_ref::<StagedRange>();
            let input = range.and_then(|own| own.input.clone());
            let input = input.ok_or_else(|| Error::internal("a copied range has no file"))?;
            files.push(source_file("copy", input, Some(FileFormat::Arrow)));
        }
        if delivered.is_whole_copy {
            let layout = self.received(table, &delivered.layout).await?;
            let layout = self.marks.add_to(layout, table, self.target(table));
            let layout = self.with_decimals(table, layout, digits, &[]).await?;
            let followed = self.followed(table);
            replacement =
                target::end_atomic_copy(self, table, &layout, &followed, !files.is_empty()).await?;
        }
        let mut positions = self.origin_positions(table, &delivered.layout.source);
        positions.extend(delivered.positions.clone());
        Ok(Delivery {
            files,
            positions,
            keys: delivered.layout.keys(),
            invalid_rows: delivered.invalid_rows.clone(),
            replacement: replacement.map(Box::new),
            ..Delivery::default()
        })
    }

    /// `converted` keeps the files that it writes.
    async fn merged_delivery(
        &mut self,
        table: &str,
        shares: &Shares,
        digits: &FieldDigits,
        converted: &mut Vec<Staged>,
    ) -> Result<Delivery> {
        let mut delivery = Delivery::default();
        let joint = match self.joint_layout(table, shares)? {
            Some(union) => Some(self.with_decimals(table, union, digits, &[]).await?),
            None => None,
        };
        if let Some(union) = &joint {
            let has_events = shares.iter().any(|(_, own)| !own.files.is_empty());
            let is_append = self
                .target(table)
                .is_some_and(tidegate_stream::spec::Target::appends);
            if is_append || target::needs_replacement(self, table, union).await? {
                let followed = self.followed(table);
                let replacement =
                    target::end_atomic_copy(self, table, union, &followed, has_events).await?;
                delivery.replacement = replacement.map(Box::new);
            }
        }
        if delivery.replacement.is_some() {
            let scratch = delivery.staged.insert(self.host.scratch()?);
            let kept = Box::pin(self.absent_events(table, scratch.path())).await?;
            delivery.files.extend(
                kept.iter()
                    .flat_map(|file| arrow_sources("rows of absent sources", file)),
            );
            converted.extend(kept);
        }
        let stored = self.host.sink.resolved(table).await?;
        for (name, share) in shares {
            let source = MirrorName::parse(name).source.unwrap_or_default();
            let layout = self.received(table, &share.layout).await?;
            let events = match &joint {
                Some(union) => MemberEvents::new(source, &layout, &union.keys(), |name| {
                    let field = union.fields.iter().find(|own| own.name() == name)?;
                    Some(field.data_type().clone())
                }),
                None => MemberEvents::of(source, &layout, &stored),
            };
            delivery.keys = events.layout.keys();
            let own = Arc::clone(share);
            let files = blocking(move || {
                let files = own.files.iter().map(|(_, file)| events.convert_file(file));
                files.collect::<Result<Vec<_>>>()
            });
            for ((label, _), file) in share.files.iter().zip(files.await?) {
                delivery.files.extend(
                    file.iter()
                        .flat_map(|own| arrow_sources(&format!("{label} of {source}"), own)),
                );
                converted.extend(file);
            }
            delivery
                .positions
                .extend(self.origin_positions(name, source));
            let members = self.merged.get(table).filter(|_| share.is_whole_copy);
            let former = members.and_then(|members| members.former_names.get(name).cloned());
            // A replacement has left those rows out already.
            for former in former
                .filter(|_| delivery.replacement.is_none())
                .unwrap_or_default()
            {
                let scratch = delivery
                    .staged
                    .take()
                    .map_or_else(|| self.host.scratch(), Ok)?;
                let file =
                    Box::pin(self.truncate_former(table, &former, &layout, scratch.path())).await?;
                delivery.staged = Some(scratch);
                let label = format!("former rows of {source}");
                delivery
                    .files
                    .extend(file.iter().flat_map(|file| arrow_sources(&label, file)));
                converted.extend(file);
            }
            let positions = share.positions.iter();
            delivery
                .positions
                .extend(positions.map(|(own, at)| (self.position_name(name, own), *at)));
            delivery.invalid_rows = delivery.invalid_rows.or_else(|| share.invalid_rows.clone());
        }
        Ok(delivery)
    }

    /// The columns of all sources, if the shares are a joint copy of all of them.
    fn joint_layout(
        &self,
        table: &str,
        shares: &Shares,
    ) -> Result<Option<tidegate_capture::Layout>> {
        let joint = shares.iter().filter(|(_, own)| own.is_joint);
        let joint = BTreeSet::from_iter(joint.map(|(name, _)| name));
        if joint.is_empty() {
            return Ok(None);
        }
        let (members, union) = self.members(table)?;
        if members.layouts.keys().all(|name| joint.contains(name)) {
            let union = self.marks.add_to(union.clone(), table, self.target(table));
            return Ok(Some(union));
        }
        let message = "a source changed while all of them were copied";
        Err(Error::new(Code::Unavailable, message).with_hint("the copy is repeated"))
    }
}
