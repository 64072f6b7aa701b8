//! Applies the files of tables in `mode: snapshot`: each full export is one batch, in version order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use arrow::datatypes::DataType;
use tidegate_change::spec::TableMode;
use tidegate_change::{Code, Digest, Error, Result, Snapshot, Warning, WarningCode};
use tidegate_decode::FileFormat;
use tidegate_decode::routing::names_its_table;
use tidegate_stream::host::blocking;
use tidegate_stream::session::Delivery;
use tidegate_stream::spec::{Export, ExportNames, Target};

use crate::listing::Landed;
use crate::{FileReader, LEDGER, Pending, suspicions};

/// The position that holds the rank of a table's latest export.
const LATEST: &str = "export";

/// How a table's files are grouped into exports.
struct Grouping {
    names: ExportNames,
    version_type: DataType,
}

impl Grouping {
    fn export(&self, file: &Landed) -> Result<Export> {
        self.names.export(&file.name, &self.version_type)
    }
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
                Ok(Some(grouping)) if self.session.is_due(&table) => {
                    self.next_export(&table, &grouping, &mut files, ready).await
                }
                Err(error) if self.session.is_due(&table) => Err(error),
                _ => continue,
            };
            match planned {
                Ok(Next::Wait) => {}
                Ok(Next::Skip) => has_advanced = true,
                Ok(Next::Apply(delivery)) => drop(deliveries.insert(table, *delivery)),
                Err(error) => self.session.fail(&table, &error),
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
        let is_part =
            |file: &Landed| file.bytes == 0 && FileFormat::from_name(&file.name).is_some();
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
                                   empty, add an empty JSON file or a CSV header to it";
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
        let (mut new, mut entries) = (Vec::new(), Vec::new());
        for pending in parts {
            if pending.digest.is_none() {
                let landed = pending.file.clone();
                pending.digest = Some(blocking(move || landed.digest()).await?);
            }
            // The digest reveals a file that was only touched.
            if self.is_needed(table, pending) {
                entries.extend(self.entries(pending, ""));
                new.push(pending.file.clone());
            }
        }
        if new.is_empty() {
            return Ok(Next::Skip);
        }
        let new_ids: HashSet<_> = new.iter().map(Landed::id).collect();
        let listed = self.applied.iter().chain(files.iter().map(|own| &own.file));
        let mut earlier: Vec<_> = listed
            .filter(|file| grouping.export(file).is_ok_and(|own| own == export))
            .filter(|file| file.bytes > 0 && !new_ids.contains(&file.id()))
            .cloned()
            .collect();
        earlier.retain(|file| {
            let tables = self.session.route(&file.directory());
            tables.iter().any(|own| own == table)
        });
        let warnings = self.suspect_export(table, grouping, &export, [&earlier, &new]);
        let next = self
            .plan_export(table, export, [earlier, new], entries)
            .await?;
        for warning in warnings
            .into_iter()
            .filter(|_| matches!(next, Next::Apply(_)))
        {
            self.session.warn(Some(table), warning).await?;
        }
        Ok(next)
    }

    fn suspect_export(
        &self,
        table: &str,
        grouping: &Grouping,
        export: &Export,
        parts: [&[Landed]; 2],
    ) -> Vec<Warning> {
        let parts: Vec<_> = parts
            .into_iter()
            .flatten()
            .map(|file| file.name.as_str())
            .collect();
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
            .chain(suspicions::of_missing_parts(&parts))
            .collect()
    }

    /// An export is applied again with its late parts, if it is the latest and its earlier parts are still there.
    async fn plan_export(
        &mut self,
        table: &str,
        export: Export,
        [earlier, mut new]: [Vec<Landed>; 2],
        mut entries: Vec<String>,
    ) -> Result<Next> {
        let prefix = prefix_of(&export);
        let ledger = self.ledgers.get(table);
        let recorded = ledger.and_then(|ledger| ledger.last_with_prefix(&prefix));
        let is_intact = recorded.is_none_or(|parts| parts == parts_of(earlier.iter()));
        let latest = self.session.position(table, LATEST);
        let is_empty = new.iter().all(|file| file.bytes == 0);
        if is_empty && is_intact && (recorded.is_some() || !earlier.is_empty()) {
            return Ok(self.skip(table, entries));
        }
        if Some(export.rank) < latest || !is_intact {
            let message = "an export arrived or changed after its version or a later one was applied, and was \
                           skipped; to apply it, give all its files a later version";
            let example = new.first().map_or("", |file| &file.name);
            let warning = Warning::new(WarningCode::LateExport, message).at(example);
            self.session.warn(Some(table), warning).await?;
            return Ok(self.skip(table, entries));
        }
        match is_empty {
            true => self.check_empty(&new)?,
            false => new.retain(|file| file.bytes > 0),
        }
        // Only a snapshot with a scope may repeat a version.
        let whole = recorded.map(|_| "TRUE".to_owned());
        let parts = earlier.iter().chain(&new);
        // An empty file may still be written, and is then a late part.
        let written = parts.clone().filter(|file| file.bytes > 0);
        entries.push(format!("{prefix}{}", parts_of(written)));
        let (host, format) = (&self.session.host, self.session.spec.reading.file_format);
        let files = parts
            .map(|file| file.open(host, format))
            .collect::<Result<_>>()?;
        let head = self.record(table, &[], entries).await?;
        let positions = [(LEDGER.to_owned(), head), (LATEST.to_owned(), export.rank)];
        Ok(Next::Apply(Box::new(Delivery {
            files,
            positions: positions.into(),
            snapshot: Some(Snapshot {
                version: Some(export.version),
                position: None,
                scope: export.scope.or(whole),
                // The ledger identifies an export by this text, which is written for the legacy dialect.
                scope_dialect: None,
            }),
            ..Delivery::default()
        })))
    }

    /// Records files that change nothing.
    fn skip(&mut self, table: &str, entries: Vec<String>) -> Next {
        let Some(ledger) = self.ledgers.get_mut(table) else {
            return Next::Wait;
        };
        ledger.defer(entries);
        Next::Skip
    }

    /// Even without rows, a Parquet or compressed file has bytes. The batch rejects CSV that lacks its header.
    fn check_empty(&self, files: &[Landed]) -> Result<()> {
        let is_cut = |file: &&Landed| {
            let format = self
                .session
                .spec
                .reading
                .file_format
                .or_else(|| FileFormat::from_name(&file.name));
            !matches!(format, Some(FileFormat::Csv | FileFormat::JsonLines))
                || [".gz", ".zst"]
                    .iter()
                    .any(|suffix| file.name.ends_with(suffix))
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
enum Next {
    Wait,
    Skip,
    Apply(Box<Delivery>),
}

/// Begins the ledger entries that record an applied export.
fn prefix_of(export: &Export) -> String {
    let scope = export.scope.as_deref().unwrap_or_default();
    format!("\texport\t{}\t{scope}\t", export.rank)
}

/// Identifies a set of files by their names. A larger set sorts later.
fn parts_of<'a>(files: impl Iterator<Item = &'a Landed>) -> String {
    let names: BTreeSet<_> = files.map(|file| &file.name).collect();
    let digest = Digest::of(serde_json::json!(names).to_string().as_bytes());
    format!("{:010}\t{}", names.len(), serde_json::json!(digest))
}
