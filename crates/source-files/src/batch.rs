//! One batch of files: select, read or split, record in the ledgers, commit.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::routing::DumpedTombstones;
use tidegate_engine::files::FileLedger;
use tidegate_stream::host::{backoff, blocking};
use tidegate_stream::run::{Event, Failure};
use tidegate_stream::session::Delivery;

use crate::admission::{PlannedFile, sighting, unloaded};
use crate::dms_layout::{is_mixed, qualify};
use crate::ledger::file_entry;
use crate::progress;
use crate::split::{Part, split};
use crate::{FileReader, LEDGER, Pending, ending, moves};

/// A batch takes no further file once it has this many bytes.
const BATCH_BYTES: u64 = 1 << 30;

impl FileReader<'_> {
    /// Applies the next ready files. Returns false if there were none.
    pub(crate) async fn apply_batch(&mut self, ready: &HashSet<String>) -> Result<bool> {
        self.release_tombstones();
        let mut files = std::mem::take(&mut self.pending);
        // Decided once, so that no table's retry begins in the middle of the batch.
        let waiting: BTreeSet<_> = self
            .session
            .tables()
            .into_iter()
            .filter(|table| {
                !self.session.stops().is_due(table) || self.snapshot_tables.contains(table)
            })
            .collect();
        let (mut selected, mut bytes) = (Vec::new(), 0);
        for pending in files
            .iter_mut()
            .filter(|pending| ready.contains(&pending.file.id()))
        {
            if selected.len() >= self.session.spec.trigger.max_files.get() || bytes >= BATCH_BYTES {
                break;
            }
            if self.is_wanted(pending, &waiting) {
                bytes += pending.file.bytes;
                let opened = self.open(pending);
                selected.push((pending, opened));
            }
        }
        let has_files = !selected.is_empty();
        if has_files {
            let texts = selected.iter_mut().map(|(pending, _)| &mut **pending);
            let texts: Vec<_> = texts
                .filter(|own| ending::may_be_csv(&own.file.name))
                .collect();
            ending::inspect(&self.session.host, texts).await;
            self.apply(selected, &waiting).await?;
        }
        self.pending = files;
        Ok(has_files)
    }

    /// Has the files read again whose tombstones waited for a topic that now has a table.
    fn release_tombstones(&mut self) {
        let known = &progress::of(self.session).dumped_topics;
        self.waiting_topics
            .retain(|topic| !known.contains_key(topic));
        for pending in &mut self.pending {
            if pending
                .waiting_topics
                .iter()
                .any(|topic| known.contains_key(topic))
            {
                pending.waiting_topics.clear();
                pending.sources = None;
            }
        }
    }

    fn is_wanted(&mut self, pending: &Pending, waiting: &BTreeSet<String>) -> bool {
        match &pending.failure {
            Some((_, at)) => {
                !self.session.options.once && self.session.host.elapsed() >= *at + backoff(u32::MAX)
            }
            None => {
                pending.sources.is_none()
                    || self
                        .needs(pending)
                        .iter()
                        .any(|(table, _)| !waiting.contains(table))
            }
        }
    }

    fn open(&self, pending: &Pending) -> Result<SourceFile> {
        let file = pending
            .file
            .open(&self.session.host, self.session.spec.reading.file_format)?;
        if is_mixed(&self.session.spec, &file.name) {
            file.prefetch();
        }
        Ok(file)
    }

    async fn apply(
        &mut self,
        selected: Vec<(&mut Pending, Result<SourceFile>)>,
        waiting: &BTreeSet<String>,
    ) -> Result<()> {
        let scratch = self.session.host.scratch()?;
        let mut buffer = self.session.host.read_buffer();
        let reserved = buffer.reserve_available();
        let (mut memory, mut unrouted) = (reserved, BTreeMap::new());
        let mut planned: BTreeMap<String, (Delivery, Vec<PlannedFile>)> = BTreeMap::new();
        for (pending, opened) in selected {
            let is_new = pending.sources.is_none();
            let parts = match self
                .read(pending, opened, &mut memory, scratch.path())
                .await
            {
                Ok(parts) => parts,
                Err(error) if error.code() == Code::Cancelled => return Err(error),
                Err(error) => {
                    self.fail_file(pending, &error);
                    continue;
                }
            };
            for topic in pending.waiting_topics.iter().filter(|_| is_new) {
                unrouted.insert(topic.clone(), pending.file.name.clone());
            }
            for (table, _) in self.needs(pending) {
                self.load_ledger(&table).await?;
            }
            self.hold_early_ddl(&parts).await?;
            for (table, source) in self
                .needs(pending)
                .into_iter()
                .filter(|(table, _)| !waiting.contains(table))
            {
                let part = parts
                    .get(&source)
                    .ok_or_else(|| Error::internal("a file lost one of its parts"))?;
                let file = SourceFile {
                    written_ms: Some(pending.file.modified_ms).filter(|time| *time > 0),
                    trace: pending.file.trace(),
                    ..part.file.clone()
                };
                let noted = match self.admit(&table, &source, (pending, &file)).await {
                    Ok(Some(noted)) => noted,
                    Ok(None) => continue,
                    Err(error) if matches!(error.code(), Code::Cancelled | Code::Fenced) => {
                        return Err(error);
                    }
                    Err(error) => {
                        self.session.stops_mut().fail(&table, &error);
                        continue;
                    }
                };
                let (delivery, files) = planned.entry(table).or_default();
                if delivery.keys.is_empty() {
                    delivery.keys.clone_from(&part.keys);
                }
                files.push(PlannedFile {
                    landed: pending.file.clone(),
                    source: self.entry_source(pending, &source).to_owned(),
                    file,
                    entries: [self.entries(pending, &source), noted].concat(),
                });
            }
        }
        buffer.shrink_to(reserved - memory);
        let known = &progress::of(self.session).dumped_topics;
        let is_released = self
            .waiting_topics
            .iter()
            .any(|topic| known.contains_key(topic));
        unrouted.retain(|topic, _| !known.contains_key(topic));
        for (topic, file) in unrouted {
            self.session.warn_of_waiting(&topic, &file).await?;
        }
        // Tombstones must not follow the later changes of their topic, so the batch is planned again.
        if is_released {
            return Ok(());
        }
        self.commit_planned(planned).await
    }

    /// Keeps the schema changes of source tables that have no target yet.
    async fn hold_early_ddl(&mut self, parts: &BTreeMap<String, Part>) -> Result<()> {
        for (source, part) in parts {
            let lines = match &part.file.input {
                _ if !self.session.is_early_ddl(source) => continue,
                SourceInput::Bytes(bytes) => bytes.to_vec(),
                SourceInput::Path(spilled) => {
                    std::fs::read(spilled).map_err(|e| Error::io(spilled.display(), e))?
                }
                SourceInput::Shared(_) | SourceInput::Object(_) | SourceInput::Rows(_) => {
                    return Err(Error::internal(
                        "schema changes were not split from their file",
                    ));
                }
            };
            self.session.hold_ddl(source, &lines).await?;
        }
        Ok(())
    }

    /// `planned` has each table's delivery with the files that it may get.
    async fn commit_planned(
        &mut self,
        mut planned: BTreeMap<String, (Delivery, Vec<PlannedFile>)>,
    ) -> Result<()> {
        let mut deliveries = BTreeMap::new();
        planned.retain(|table, _| self.session.stops().is_due(table));
        let mut ids = BTreeMap::new();
        for (table, (mut delivery, files)) in planned {
            ids.insert(
                table.clone(),
                Vec::from_iter(files.iter().map(|planned| planned.landed.id())),
            );
            let recorded = match Box::pin(self.admit_all(&table, &mut delivery, files)).await {
                Ok(entries) if delivery.files.is_empty() => {
                    self.skip(&table, entries);
                    continue;
                }
                Ok(entries) => self.record(&table, &delivery.keys, entries).await,
                Err(error) => Err(error),
            };
            match recorded {
                Ok(head) => {
                    delivery.positions.insert(LEDGER.to_owned(), head);
                    deliveries.insert(table, delivery);
                }
                Err(error) if matches!(error.code(), Code::Cancelled | Code::Fenced) => {
                    return Err(error);
                }
                Err(error) => self.session.stops_mut().fail(&table, &error),
            }
        }
        self.commit(deliveries).await?;
        ids.retain(|table, _| {
            self.session.options.force && !self.session.stops().has_failed(table)
        });
        self.reloaded.extend(ids.into_values().flatten());
        Ok(())
    }

    /// Returns the ledger entries for a file's ending, or None if the table has the file under another name.
    ///
    /// Fails if the file continues a line that the table has applied.
    async fn admit(
        &mut self,
        table: &str,
        source: &str,
        (pending, file): (&Pending, &SourceFile),
    ) -> Result<Option<Vec<String>>> {
        let (host, ledger) = (&self.session.host, self.ledgers.get(table));
        let part = self.entry_source(pending, source);
        let origin = moves::origin(host, ledger, pending, part).await?;
        if let Some((ledger, origin)) = ledger.zip(origin).filter(|_| !self.session.options.force) {
            let mut entries = self.entries(pending, source);
            if let Some(entry) = ledger.file_entries(&origin, part)?.pop() {
                let moved = FileLedger::moved(&entry, &sighting(part, file));
                entries.push(file_entry(&pending.file.name, part, moved, entry.order + 1));
            }
            self.skip(table, entries);
            return Ok(None);
        }
        let (entries, warning) = ending::compare(host, ledger, pending).await?;
        if let Some(warning) = warning {
            self.session.stop_or_warn(table, warning).await?;
        }
        Ok(Some(entries))
    }

    /// Commits deliveries, and adds their segments to the ledgers.
    pub(crate) async fn commit(&mut self, deliveries: BTreeMap<String, Delivery>) -> Result<()> {
        for table in self.session.commit(deliveries).await? {
            if let Some((ledger, (_, segment))) =
                self.ledgers.get_mut(&table).zip(self.staged.remove(&table))
            {
                ledger.accept(segment);
            }
        }
        Ok(())
    }

    /// The parts of a file by source table. Only a mixed file is decoded here.
    async fn read(
        &mut self,
        pending: &mut Pending,
        opened: Result<SourceFile>,
        memory: &mut usize,
        scratch: &Path,
    ) -> Result<BTreeMap<String, Part>> {
        let (file, format) = (opened?, self.session.spec.format);
        if pending.digest.is_none() {
            let landed = pending.file.clone();
            pending.digest = Some(blocking(move || landed.digest()).await?);
        }
        if !is_mixed(&self.session.spec, &file.name) {
            let part = Part {
                file,
                keys: Vec::new(),
                records: None,
            };
            return Ok(BTreeMap::from([(pending.file.directory(), part)]));
        }
        let (budget, scratch) = (*memory, scratch.to_owned());
        let mut tombstones =
            DumpedTombstones::new(progress::of(self.session).dumped_topics.clone());
        let (host, stop) = (&self.session.host, &self.session.options.stop);
        let turn = stop.guard(host.staging_turn()).await?;
        let (parts, tombstones) = blocking(move || {
            let parts = split(&file, format, budget, &scratch, &mut tombstones)?;
            Ok((parts, tombstones))
        })
        .await?;
        drop(turn);
        progress::of_mut(self.session).dumped_topics = tombstones.topics;
        self.waiting_topics
            .extend(tombstones.waiting.iter().cloned());
        pending.waiting_topics = tombstones.waiting;
        let parts = qualify(&self.session.spec, &pending.file.name, parts);
        if parts.len() == 1 && parts.contains_key("") {
            let message = format!(
                "{}: expected {format} events that name their table",
                pending.file.name
            );
            return Err(Error::new(Code::InvalidRecord, message)
                .with_hint("check source.format, or remove the file"));
        }
        for part in parts.values() {
            if let SourceInput::Bytes(bytes) = &part.file.input {
                *memory = memory.saturating_sub(bytes.len());
            }
        }
        pending.sources = Some(
            parts
                .iter()
                .map(|(source, part)| (source.clone(), part.records))
                .collect(),
        );
        pending.failure = None;
        Ok(parts)
    }

    /// Reports an unreadable file for its tables or, if they are unknown, for the pipeline.
    fn fail_file(&mut self, pending: &mut Pending, error: &Error) {
        for (table, _) in self.needs(pending) {
            self.session.stops_mut().fail(&table, error);
        }
        if pending.sources.is_none() {
            let failure = Failure::from(error);
            if pending.failure.is_none() {
                self.session.notify(Event::Failed(&failure));
            }
            pending.failure = Some((failure, self.session.host.elapsed()));
        }
    }

    /// Writes the ledger segment that the table's commit will refer to, and returns its number.
    pub(crate) async fn record(
        &mut self,
        table: &str,
        keys: &[String],
        entries: Vec<String>,
    ) -> Result<i64> {
        self.ensure_ledger(table, keys).await?;
        if let Some((_, segment)) = self
            .staged
            .get(table)
            .filter(|(earlier, _)| *earlier == entries)
        {
            return Ok(segment.number);
        }
        // A column may have been hidden since the ledger was loaded.
        let digest_keys = self.session.host.sink.tables().input_keys(table).await?;
        let ledger = self.ledgers.get_mut(table).ok_or_else(unloaded)?;
        if std::mem::replace(&mut ledger.keys, digest_keys).is_empty() {
            ledger.key_plain_entries().await?;
        }
        let segment = ledger
            .stage(
                entries.clone(),
                self.session.host.sink.options().random.next_u64(),
            )
            .await?;
        let number = segment.number;
        self.staged.insert(table.to_owned(), (entries, segment));
        Ok(number)
    }
}
