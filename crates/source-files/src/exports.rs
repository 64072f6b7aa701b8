//! Applies the files of tables in `mode: snapshot`: each full export is one batch, in version order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};

use arrow::datatypes::DataType;
use bytes::Bytes;
use tidegate_apply::SourceInput;
use tidegate_change::spec::{ScdType, TableMode};
use tidegate_change::{Code, Error, Result, Snapshot, TableSpec, Warning, WarningCode};
use tidegate_decode::routing::names_its_table;
use tidegate_decode::{FileFormat, SUCCESS_MARKER, looks_empty, part_series, uncompressed_name};
use tidegate_stream::host::blocking;
use tidegate_stream::run::Event;
use tidegate_stream::session::Delivery;
use tidegate_stream::spec::{Export, ExportNames, Target};
use tidegate_stream::staging::source_file;

use crate::completeness::{EXPORT, ExportFlaw, ExportParts, prefix_of};
use crate::listing::Landed;
use crate::{ABANDONED, FileReader, LEDGER, Pending, ending, moves, suspicions};

/// The position that holds the rank of a table's latest export.
const LATEST: &str = "export";

/// How a table's files are grouped into exports.
pub(crate) struct Grouping {
    names: ExportNames,
    version_type: DataType,
    /// Whether the table accepts empty files as an export without a marker.
    pub(crate) may_be_emptied: bool,
    has_history: bool,
}

impl Grouping {
    pub(crate) fn export(&self, file: &Landed) -> Result<Export> {
        self.export_named(&file.name)
    }

    pub(crate) fn export_named(&self, name: &str) -> Result<Export> {
        self.names.export(name, &self.version_type)
    }
}

/// Leaves out the directories that give the version, which would change every row in every export. A column stays if a
/// setting asks for it.
fn without_columns(mut spec: TableSpec, columns: Vec<String>) -> TableSpec {
    for name in columns {
        let is_wanted = spec.column_list.is_some()
            || spec.schema.is_some()
            || spec.keys.contains(&name)
            || spec.partition_by.contains(&name)
            || spec.cluster_by.contains(&name)
            || spec.source.columns.contains_key(&name);
        if !is_wanted && !spec.excludes(&name) {
            spec.except_column_list.get_or_insert_default().push(name);
        }
    }
    spec
}

impl FileReader<'_> {
    /// Applies the next export of each snapshot table. Returns false if there was none.
    pub(crate) async fn apply_exports(&mut self, ready: &HashSet<String>) -> Result<bool> {
        if names_its_table(self.session.spec.format) {
            return Ok(false);
        }
        let mut files = std::mem::take(&mut self.pending);
        let mut tables = BTreeMap::new();
        for pending in &files {
            tables.extend(self.needs(pending));
        }
        let (mut deliveries, mut has_advanced) = (BTreeMap::new(), false);
        for (table, source) in tables {
            let planned = match self.grouping(&table, &source).await {
                Ok(Some(grouping)) if self.session.stops().is_due(&table) => {
                    self.next_export(&table, &grouping, &mut files, ready).await
                }
                Err(error) if self.session.stops().is_due(&table) => Err(error),
                _ => continue,
            };
            match planned {
                Ok(Next::Wait) => {}
                Ok(Next::Skip) => has_advanced = true,
                Ok(Next::Apply(delivery)) => drop(deliveries.insert(table, *delivery)),
                Err(error) => self.session.stops_mut().fail(&table, &error),
            }
        }
        has_advanced |= !deliveries.is_empty();
        self.pending = files;
        self.commit(deliveries).await?;
        Ok(has_advanced)
    }

    /// Removes the empty files, except those that belong to a full export.
    pub(crate) async fn without_empty(&mut self, mut files: Vec<Landed>) -> Vec<Landed> {
        let mut groupings = BTreeMap::new();
        let is_part = |Landed { bytes, name, .. }: &Landed| {
            *bytes == 0 && (FileFormat::from_name(name).is_some() || part_series(name).is_some())
        };
        for file in files.iter().filter(|file| is_part(file)) {
            if let Entry::Vacant(entry) = groupings.entry(file.directory()) {
                let found = self.groupings(entry.key()).await;
                entry.insert(found);
            }
        }
        files.retain(|file| {
            let is_dated = |grouping: &Grouping| grouping.export(file).is_ok();
            let is_export = || {
                groupings
                    .get(&file.directory())
                    .is_some_and(|own| own.iter().any(is_dated))
            };
            file.bytes > 0 || (is_part(file) && is_export())
        });
        files
    }

    /// Warns of completed exports without a data file. They may be empty or incomplete, so they delete nothing.
    pub(crate) async fn suspect_empty_exports(&mut self) -> Result<()> {
        let settle_ms =
            i64::try_from(self.session.spec.reading.settle.as_millis()).unwrap_or(i64::MAX);
        for marker in std::mem::take(&mut self.lone_markers) {
            let age_ms = self.session.host.now_ms() - marker.modified_ms;
            // An upload in name order sends the marker first.
            if age_ms < settle_ms && !self.session.options.once {
                continue;
            }
            let (source, entry) = (marker.directory(), format!("{}\tlone\t", marker.name));
            for target in self.session.spec.targets(&source) {
                let table = target.name;
                let Some(ledger) = self.ledgers.get(&table) else {
                    continue;
                };
                if ledger.contains(&entry) {
                    continue;
                }
                let grouping = self.grouping(&table, &source).await.ok().flatten();
                let export = grouping.and_then(|own| own.export(&marker).ok());
                let latest = self.session.position(&table, LATEST);
                let is_new = export.is_some_and(|export| {
                    let ledger = self.ledgers.get(&table);
                    let applied = ledger.and_then(|own| own.last_with_prefix(&prefix_of(&export)));
                    Some(export.rank) >= latest && applied.is_none()
                });
                if is_new {
                    let message = "an export has only a _SUCCESS file, so the table kept its rows; if the source is \
                                   empty, add a file with a CSV header or `[]` to it";
                    let warning =
                        Warning::new(WarningCode::AmbiguousExport, message).at(&*marker.name);
                    self.session.warn(Some(&table), warning).await?;
                }
                self.skip(&table, vec![entry.clone()]);
            }
        }
        Ok(())
    }

    /// Whether a directory feeds a snapshot table.
    pub(crate) async fn has_exports(&mut self, source: &str) -> bool {
        !self.groupings(source).await.is_empty()
    }

    /// Those of a directory's snapshot tables. A table whose spec is invalid fails when it has files to apply.
    async fn groupings(&mut self, source: &str) -> Vec<Grouping> {
        let mut groupings = Vec::new();
        if !names_its_table(self.session.spec.format) {
            for target in self.session.spec.targets(source) {
                groupings.extend(self.grouping(&target.name, source).await.ok().flatten());
            }
        }
        groupings
    }

    /// None unless the table is, or will be created, in `mode: snapshot`.
    async fn grouping(&mut self, table: &str, source: &str) -> Result<Option<Grouping>> {
        let mut targets = self.session.spec.targets(source).into_iter();
        let Some(target) = targets.find(|target| target.name == table) else {
            return Ok(None);
        };
        let spec = match self.session.stored(table) {
            Some(_) => self.session.host.sink.latest(table).await?.1,
            None => target.spec(None, &[])?,
        };
        if spec.mode != TableMode::Snapshot {
            self.snapshot_tables.remove(table);
            return Ok(None);
        }
        self.snapshot_tables.insert(table.to_owned());
        Ok(Some(Grouping {
            names: target.exports.unwrap_or_default(),
            version_type: spec.version_type()?,
            may_be_emptied: spec.max_delete_fraction == Some(1.0),
            has_history: spec.stored_as_scd_type == ScdType::Two,
        }))
    }

    fn is_needed(&mut self, table: &str, pending: &Pending) -> bool {
        self.needs(pending).iter().any(|(own, _)| own == table)
    }

    /// Plans the earliest export that the table lacks, once all its files are complete.
    async fn next_export(
        &mut self,
        table: &str,
        grouping: &Grouping,
        files: &mut [Pending],
        ready: &HashSet<String>,
    ) -> Result<Next> {
        let mut exports: BTreeMap<Export, Vec<&mut Pending>> = BTreeMap::new();
        for pending in files.iter_mut() {
            if self.is_needed(table, pending) {
                let export = grouping.export(&pending.file)?;
                exports.entry(export).or_default().push(pending);
            }
        }
        let is_ready = |own: &&mut Pending| ready.contains(&own.file.id());
        let first = exports.into_iter().next();
        let Some((export, parts)) = first.filter(|(_, parts)| parts.iter().all(is_ready)) else {
            return Ok(Next::Wait);
        };
        let (new, entries) = self.new_parts(table, grouping, parts).await?;
        if new.is_empty() {
            return Ok(self.skip(table, entries));
        }
        let new_ids: HashSet<_> = new.iter().map(Landed::id).collect();
        let listed = self.applied.iter().chain(files.iter().map(|own| &own.file));
        let mut earlier: Vec<_> = listed
            .filter(|file| grouping.export(file).is_ok_and(|own| own == export))
            .filter(|file| !new_ids.contains(&file.id()))
            .cloned()
            .collect();
        earlier.retain(|file| {
            let tables = self.session.route(&file.directory());
            tables.iter().any(|own| own == table)
        });
        let parts = ExportParts {
            export,
            earlier,
            new,
        };
        let ledger = self.ledgers.get(table);
        let has_rows =
            parts.recorded(ledger).is_some() || parts.earlier.iter().any(|file| file.bytes > 0);
        if has_rows && parts.new.iter().all(|file| file.bytes == 0) && parts.is_intact(ledger) {
            return Ok(self.skip(table, entries));
        }
        if Some(parts.export.rank) < self.latest_rank(table, &parts.export) {
            let cause = "arrived or changed after a later one was applied";
            if grouping.has_history {
                return self.stop_late(table, &parts, entries).await;
            }
            return self.skip_late(table, &parts, cause, entries).await;
        }
        let flaw = self.flaw_of(table, grouping, &parts);
        let changed_ms = flaw.as_ref().map(|flaw| flaw.changed_ms);
        let changed_ms = changed_ms.or_else(|| self.empty_since_ms(grouping, &parts));
        let is_abandoned = changed_ms.is_some_and(|ms| {
            u128::try_from(self.session.host.now_ms() - ms).unwrap_or(0) >= ABANDONED.as_millis()
        });
        if is_abandoned {
            let needed = files.iter().filter(|own| self.is_needed(table, own));
            let needed = needed.map(|own| own.file.clone()).collect();
            if self.is_superseded(table, grouping, &parts.export, needed) {
                let cause = "was still incomplete when a later one arrived";
                return self.skip_late(table, &parts, cause, entries).await;
            }
        }
        if let Some(flaw) = flaw {
            if !is_abandoned {
                return Ok(self.wait_for_parts(table, &parts.export, &flaw));
            }
            let effect = if flaw.has_lost_parts {
                "accepting it skips the export"
            } else {
                "accepting it deletes every row that the export lacks"
            };
            let cause = format!("the export {}", flaw.cause);
            let warning = Warning::new(WarningCode::IncompleteExport, cause)
                .with_remedy(format!("{}; {effect}", flaw.remedy));
            let version = format!("version {}", parts.export.version);
            let warning = warning.about(&version).at(version);
            self.session.stop_or_warn(table, warning).await?;
            if flaw.has_lost_parts {
                return Ok(self.skip(table, entries));
            }
        }
        let warnings = self.suspect_export(table, grouping, &parts);
        let delivery = self.plan_export(table, grouping, parts, entries).await?;
        for warning in warnings {
            self.session.warn(Some(table), warning).await?;
        }
        Ok(Next::Apply(Box::new(delivery)))
    }

    /// The parts of an export that the table lacks, with their ledger entries. If all were only moved, it lacks none.
    async fn new_parts(
        &mut self,
        table: &str,
        grouping: &Grouping,
        mut parts: Vec<&mut Pending>,
    ) -> Result<(Vec<Landed>, Vec<String>)> {
        let texts = parts.iter_mut().map(|own| &mut **own);
        let texts = texts.filter(|own| own.file.bytes > 0 && ending::may_be_csv(&own.file.name));
        ending::inspect(&self.session.host, texts.collect()).await;
        let (mut new, mut entries, mut are_moved) = (Vec::new(), Vec::new(), true);
        for pending in parts {
            if pending.digest.is_none() {
                let landed = pending.file.clone();
                pending.digest = Some(blocking(move || landed.digest()).await?);
            }
            // The digest reveals a file that was only touched.
            if !self.is_needed(table, pending) {
                continue;
            }
            let ledger = self.ledgers.get(table);
            if are_moved {
                let origin = moves::origin(&self.session.host, ledger, pending, "").await?;
                let former = origin.and_then(|name| grouping.export_named(&name).ok());
                are_moved = former == Some(grouping.export(&pending.file)?);
            }
            entries.extend(self.entries(pending, ""));
            entries.extend(ending::habit_entry(ledger, pending));
            new.push(pending.file.clone());
        }
        new.retain(|_| !are_moved);
        Ok((new, entries))
    }

    fn wait_for_parts(&mut self, table: &str, export: &Export, flaw: &ExportFlaw) -> Next {
        let text = format!(
            "table {table}: export {} {}; it will be read when it is complete",
            export.version, flaw.cause
        );
        if self.export_notices.get(table) != Some(&text) {
            self.session.notify(Event::Notice(&text));
            self.export_notices.insert(table.to_owned(), text);
        }
        Next::Wait
    }

    /// The rank of the latest applied export that covers the scope of this one. Each scope advances at its own pace.
    fn latest_rank(&self, table: &str, export: &Export) -> Option<i64> {
        match export.scope.as_ref().zip(self.ledgers.get(table)) {
            Some((scope, ledger)) if ledger.last_with_prefix(EXPORT).is_some() => {
                ledger.export_ranks(scope).max()
            }
            _ => self.session.position(table, LATEST),
        }
    }

    /// A history would lack the row versions of a late export.
    async fn stop_late(
        &mut self,
        table: &str,
        parts: &ExportParts,
        entries: Vec<String>,
    ) -> Result<Next> {
        let cause = "an export arrived or changed after a later one was applied, so the history lacks its row versions";
        let remedy = "to include it, load all exports into a new table, if you still have them; accepting this skips the export";
        let version = format!("version {}", parts.export.version);
        let example = parts.new.first().map_or("", |file| &file.name);
        let warning = Warning::new(WarningCode::LateHistory, cause)
            .with_remedy(remedy)
            .about(version)
            .at(example);
        self.session.stop_or_warn(table, warning).await?;
        Ok(self.skip(table, entries))
    }

    async fn skip_late(
        &mut self,
        table: &str,
        parts: &ExportParts,
        cause: &str,
        entries: Vec<String>,
    ) -> Result<Next> {
        let message = format!(
            "an export {cause}, and was skipped; to apply it, give all its files a later version"
        );
        let example = parts.new.first().map_or("", |file| &file.name);
        let warning = Warning::new(WarningCode::LateExport, message).at(example);
        self.session.warn(Some(table), warning).await?;
        Ok(self.skip(table, entries))
    }

    fn suspect_export(
        &self,
        table: &str,
        grouping: &Grouping,
        parts: &ExportParts,
    ) -> Vec<Warning> {
        let export = &parts.export;
        let parts: Vec<_> = parts.all().map(|file| file.name.as_str()).collect();
        let latest = self.session.position(table, LATEST);
        let is_previous = |file: &&Landed| {
            let is_own = |target: &Target| target.name == table;
            grouping
                .export(file)
                .is_ok_and(|own| Some(own.rank) == latest && own.scope.is_none())
                && self
                    .session
                    .spec
                    .targets(&file.directory())
                    .iter()
                    .any(is_own)
        };
        let previous = self
            .applied
            .iter()
            .filter(|file| file.name.contains('='))
            .filter(is_previous);
        let previous: Vec<_> = previous.map(|file| file.name.as_str()).collect();
        let times = suspicions::of_times(&export.version, &parts);
        times
            .into_iter()
            .chain(suspicions::of_partitions(&previous, &parts))
            .collect()
    }

    /// The latest export is applied again as a whole if it gets a late part or a correction.
    async fn plan_export(
        &mut self,
        table: &str,
        grouping: &Grouping,
        parts: ExportParts,
        mut entries: Vec<String>,
    ) -> Result<Delivery> {
        let ledger = self.ledgers.get(table);
        let is_repeated = parts.recorded(ledger).is_some();
        entries.extend(parts.entries(ledger, &self.evidence));
        if let Some(ledger) = ledger.filter(|_| is_repeated) {
            let kept: HashSet<_> = parts.earlier.iter().map(|own| own.name.as_str()).collect();
            let is_part = |name: &str| {
                grouping
                    .export_named(name)
                    .is_ok_and(|own| own == parts.export)
            };
            entries.extend(ledger.revisions(|name| !kept.contains(name) && is_part(name)));
        }
        let (host, reading) = (&self.session.host, &self.session.spec.reading);
        let is_empty = parts.all().all(|file| file.bytes == 0);
        if is_empty {
            self.check_empty(&parts.new)?;
        }
        let mut files: Vec<_> = parts
            .all()
            .filter(|file| is_empty || file.bytes > 0)
            .map(|file| file.open(host, reading.file_format))
            .collect::<Result<_>>()?;
        // The batch rejects blank files unless the marker is among them.
        let may_be_blank = |file: &Landed| looks_empty(&file.name, file.bytes);
        if parts.all().all(may_be_blank) && self.evidence.confirms(&parts.new, reading.settle) {
            files.push(source_file(
                SUCCESS_MARKER,
                SourceInput::Bytes(Bytes::new()),
                None,
            ));
        }
        if let Some(file) = parts
            .all()
            .next()
            .filter(|_| self.session.stored(table).is_none())
        {
            let columns = grouping
                .names
                .version_columns(&file.name, &grouping.version_type);
            self.session
                .ensure_table_with(table, &[], |spec| Ok(without_columns(spec, columns)))
                .await?;
            self.load_ledger(table).await?;
        }
        let head = self.record(table, &[], entries).await?;
        let export = parts.export;
        let latest = self
            .session
            .position(table, LATEST)
            .map_or(export.rank, |rank| rank.max(export.rank));
        let positions = [(LEDGER.to_owned(), head), (LATEST.to_owned(), latest)];
        Ok(Delivery {
            files,
            positions: positions.into(),
            snapshot: Some(Snapshot {
                version: Some(export.version),
                position: None,
                // Only a snapshot with a scope may repeat a version.
                scope: export
                    .scope
                    .or_else(|| is_repeated.then(|| "TRUE".to_owned())),
                // The ledger identifies an export by this text, which is written for the legacy dialect.
                scope_dialect: None,
                is_correction: is_repeated,
                may_lag: export.rank < latest,
            }),
            ..Delivery::default()
        })
    }

    /// Records files that change nothing.
    pub(crate) fn skip(&mut self, table: &str, entries: Vec<String>) -> Next {
        let Some(ledger) = self.ledgers.get_mut(table) else {
            return Next::Wait;
        };
        ledger.defer(entries);
        Next::Skip
    }

    /// Even without rows, a Parquet or compressed file has bytes.
    fn check_empty(&self, files: &[Landed]) -> Result<()> {
        let is_cut = |file: &&Landed| {
            let format = self
                .session
                .spec
                .reading
                .file_format
                .or_else(|| FileFormat::from_name(&file.name));
            !matches!(format, Some(FileFormat::Csv | FileFormat::JsonLines))
                || uncompressed_name(&file.name) != file.name
        };
        let Some(file) = files.iter().find(is_cut) else {
            return Ok(());
        };
        let message = format!(
            "{}: expected an export, found a file of zero bytes",
            file.name
        );
        Err(Error::new(Code::InvalidRecord, message)
            .with_hint("write the export again, or remove the file"))
    }
}

/// What becomes of a table's earliest pending export.
pub(crate) enum Next {
    Wait,
    Skip,
    Apply(Box<Delivery>),
}
