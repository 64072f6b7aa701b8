//! A directory or prefix as a source.
//!
//! Listed files are compared with each table's ledger, so a late file is never missed. `survey` lists a large source in
//! full only now and then, and `watch` finds its new files in between. `arrival` puts them in order, and `admission` decides which of
//! their records are applied.

mod admission;
mod arrival;
mod batch;
mod completeness;
mod dms_layout;
mod ending;
mod exports;
mod ledger;
mod listing;
mod moves;
mod progress;
mod source;
mod split;
mod survey;
mod suspicions;
mod versions;
mod watch;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::routing::{DumpedTombstones, TopicTables};
use tidegate_delta::SidePath;
use tidegate_stream::checkpoint::Lag;
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::run::{Event, Failure};
use tidegate_stream::session::Session;
use tidegate_stream::session::backup::PIPELINES_LOCATION;
use tidegate_stream::source::Inventory;
use tidegate_stream::spec::StreamSpec;
use xxhash_rust::xxh3::xxh3_128;

pub use source::FileSource;

use completeness::ExportEvidence;
use dms_layout::is_mixed;
use ending::Ending;
use ledger::{Ledger, Segment};
use listing::Landed;
use watch::Watch;

/// The position that holds the head of a table's ledger.
const LEDGER: &str = "files";
/// After this long without a change, a truncated file or an incomplete export is no longer taken to be in progress.
const ABANDONED: Duration = Duration::from_secs(600);

/// A file that some table may still need.
struct Pending {
    file: Landed,
    first_seen: Duration,
    /// Its source tables with their numbers of records. Unknown until a mixed file has been read.
    sources: Option<BTreeMap<String, Option<u64>>>,
    digest: Option<String>,
    ending: Option<Ending>,
    /// Why a mixed file could not be read, and when.
    failure: Option<(Failure, Duration)>,
    is_reported: bool,
    /// Whether it has been found complete.
    is_settled: bool,
    /// The topics of its tombstones that have no table yet.
    waiting_topics: BTreeSet<String>,
}

struct FileReader<'a> {
    session: &'a mut Session,

    ledgers: BTreeMap<String, Ledger>,
    /// Segments of failed batches with their entries, reused so that retries leave no garbage.
    staged: BTreeMap<String, (Vec<String>, Segment)>,
    /// Mixed files that need not be read again after a restart.
    scanned: Ledger,
    /// Hashes of the ids of listed files that no table needs.
    done: HashSet<u128>,
    /// Those that are not mixed. A late part of an export is applied together with them.
    applied: Vec<Landed>,
    pending: Vec<Pending>,
    /// The ids of the files that a forced run has applied.
    reloaded: HashSet<String>,
    /// The markers of the last full listing whose directories have no data.
    lone_markers: Vec<Landed>,
    /// What else that listing shows about exports.
    evidence: ExportEvidence,
    /// The last notice of why a table's next export waits.
    export_notices: BTreeMap<String, String>,
    /// By name: the empty load files that stop a table.
    emptied_loads: BTreeMap<String, Landed>,
    /// Tables whose files are applied as exports.
    snapshot_tables: BTreeSet<String>,
    /// Those of all pending files.
    waiting_topics: BTreeSet<String>,
    /// Set while the source need not be listed in full.
    watch: Option<Watch>,
    next_sweep: Duration,
}

async fn load_scanned(session: &Session) -> Result<Ledger> {
    let root = session.host.sink.root(PIPELINES_LOCATION)?;
    let mut scanned = Ledger::load(
        root,
        session.spec.name().to_owned(),
        progress::of(session).ledger,
    )
    .await?;
    scanned.keys = session.host.sink.tables().metadata_keys().await?;
    Ok(scanned)
}

pub(crate) async fn run(session: &mut Session, paths: &[String]) -> Result<()> {
    let (host, once) = (session.host.clone(), session.options.once);
    let settle = session.spec.reading.settle;
    let mut source = FileReader::new(session).await?;
    let mut may_wait = once;
    loop {
        let began = host.elapsed();
        let requests = source.session.catch_up_requests();
        source.refresh().await?;
        Box::pin(source.survey(paths)).await?;
        source.order_pending(paths);
        let unsettled = source
            .pending
            .iter()
            .map(|pending| settle.saturating_sub(source.age(pending)))
            .max();
        if let Some(rest) =
            unsettled.filter(|rest| std::mem::take(&mut may_wait) && !rest.is_zero())
        {
            source.session.wait(rest + Duration::from_millis(5)).await?;
            continue;
        }
        let ready = source.ready().await;
        let mut has_backlog = false;
        while source.apply_exports(&ready).await? | source.apply_batch(&ready).await? {
            source.save_progress().await?;
            if !once && host.elapsed() >= began + source.session.interval() {
                has_backlog = true;
                break;
            }
        }
        source.suspect_empty_exports().await?;
        if once {
            return source.refuse_cut_files().await;
        }
        if !has_backlog {
            source.session.note_caught_up(requests).await?;
        }
        source.session.wait_for_trigger(began).await?;
    }
}

/// Sets each table's lag, without writing anything.
pub(crate) async fn measure(session: &mut Session, paths: &[String]) -> Result<()> {
    let mut source = FileReader::new(session).await?;
    source.refresh().await?;
    let listed = listing::list(&source.session.host, &source.session.spec, paths).await?;
    source.observe_all(listed.files).await;
    source.count_pending().await.map(drop)
}

/// The source tables of all files.
pub(crate) async fn inventory(
    host: &Host,
    spec: &StreamSpec,
    paths: &[String],
) -> Result<Inventory> {
    let mut inventory = Inventory::default();
    let (files, mut topics) = (
        listing::list(host, spec, paths).await?.files,
        TopicTables::new(),
    );
    for landed in files.into_iter().filter(|file| file.bytes > 0) {
        if !is_mixed(spec, &landed.name) {
            inventory.add(&landed.directory(), Vec::new(), None);
            continue;
        }
        let (file, scratch) = (
            landed.open(host, spec.reading.file_format)?,
            host.scratch()?,
        );
        let (mut buffer, _turn) = (host.read_buffer(), host.staging_turn().await?);
        let (format, memory) = (spec.format, buffer.reserve_available());
        let mut tombstones = DumpedTombstones::new(topics);
        let parts;
        (parts, topics) = blocking(move || {
            let parts = split::split(&file, format, memory, scratch.path(), &mut tombstones)?;
            Ok((parts, tombstones.topics))
        })
        .await?;
        for (source, part) in dms_layout::qualify(spec, &landed.name, parts) {
            inventory.add(&source, part.keys, part.records);
        }
    }
    Ok(inventory)
}

impl<'a> FileReader<'a> {
    async fn new(session: &'a mut Session) -> Result<Self> {
        Ok(Self {
            scanned: load_scanned(session).await?,
            session,
            ledgers: BTreeMap::new(),
            staged: BTreeMap::new(),
            done: HashSet::new(),
            applied: Vec::new(),
            pending: Vec::new(),
            reloaded: HashSet::new(),
            lone_markers: Vec::new(),
            evidence: ExportEvidence::default(),
            export_notices: BTreeMap::new(),
            emptied_loads: BTreeMap::new(),
            snapshot_tables: BTreeSet::new(),
            waiting_topics: BTreeSet::new(),
            watch: None,
            next_sweep: Duration::ZERO,
        })
    }

    async fn refresh(&mut self) -> Result<()> {
        let rewound = self.session.refresh().await?;
        if !rewound.is_empty() {
            self.ledgers.retain(|table, _| !rewound.contains(table));
            self.done.clear();
            self.watch = None;
            progress::of_mut(self.session).ledger = None;
            self.scanned = load_scanned(self.session).await?;
        }
        Ok(())
    }

    /// Loads the ledger of a table unless the cached one is current. A failure is the table's alone.
    async fn load_ledger(&mut self, table: &str) -> Result<()> {
        let head = self.session.position(table, LEDGER);
        let is_current = self
            .ledgers
            .get(table)
            .is_some_and(|ledger| ledger.head() == head);
        let Some(state) = self
            .session
            .stored(table)
            .filter(|_| !is_current && self.session.stops().is_due(table))
        else {
            return Ok(());
        };
        let root = self.session.host.sink.root(&state.location)?;
        let directory = format!("{}/{}", SidePath::Pipelines, self.session.spec.name());
        self.ledgers.remove(table);
        self.staged.remove(table);
        let tables = self.session.host.sink.shared_tables();
        let is_read_only = self.session.is_read_only;
        let loading = async {
            let mut ledger = Ledger::load(root, directory, head).await?;
            ledger.keys = tables.input_keys(table).await?;
            if !is_read_only {
                ledger.key_plain_entries().await?;
            }
            Result::<Ledger>::Ok(ledger)
        };
        match loading.await {
            Ok(ledger) => drop(self.ledgers.insert(table.to_owned(), ledger)),
            Err(error) => self.session.stops_mut().fail(table, &error),
        }
        Ok(())
    }

    fn is_done(&self, id: &str) -> bool {
        let (prefix, stamp) = id.split_at(id.rfind('\t').map_or(0, |tab| tab + 1));
        self.done.contains(&xxh3_128(id.as_bytes()))
            || self.scanned.has_version(prefix, stamp, None)
    }

    /// Takes a full listing.
    async fn observe_all(&mut self, files: Vec<Landed>) {
        let files = self.without_empty(files).await;
        let (done, new): (Vec<_>, _) = files.into_iter().partition(|file| self.is_done(&file.id()));
        self.done.clear();
        self.applied.clear();
        done.into_iter().for_each(|file| self.finish(file));
        self.observe(new);
    }

    /// Notes a file that no table needs.
    fn finish(&mut self, file: Landed) {
        self.done.insert(xxh3_128(file.id().as_bytes()));
        if !is_mixed(&self.session.spec, &file.name) {
            self.applied.push(file);
        }
    }

    /// Replaces the pending files.
    fn observe(&mut self, files: Vec<Landed>) {
        let mut known: HashMap<_, _> = self
            .pending
            .drain(..)
            .map(|pending| (pending.file.id(), pending))
            .collect();
        for file in files {
            let id = file.id();
            let by_directory = !is_mixed(&self.session.spec, &file.name);
            let sources = by_directory.then(|| BTreeMap::from([(file.directory(), None)]));
            self.session
                .expect_sources(sources.iter().flat_map(BTreeMap::keys));
            let first_seen = self.session.host.elapsed();
            let new = Pending {
                file,
                first_seen,
                sources,
                digest: None,
                ending: None,
                failure: None,
                is_reported: false,
                is_settled: false,
                waiting_topics: BTreeSet::new(),
            };
            self.pending.push(known.remove(&id).unwrap_or(new));
        }
    }

    /// How long a file has been unchanged. Observing it covers a modification time in the future.
    fn age(&self, pending: &Pending) -> Duration {
        let host = &self.session.host;
        let by_time = u64::try_from(host.now_ms() - pending.file.modified_ms).unwrap_or(0);
        Duration::from_millis(by_time).max(host.elapsed().saturating_sub(pending.first_seen))
    }

    /// The ids of the pending files that are completely written.
    async fn ready(&mut self) -> HashSet<String> {
        let (settle, once) = (self.session.spec.reading.settle, self.session.options.once);
        let mut ready = HashSet::new();
        let mut files = std::mem::take(&mut self.pending);
        let ages: Vec<_> = files.iter().map(|pending| self.age(pending)).collect();
        let is_suspect = |age: Duration| !settle.is_zero() && (settle..ABANDONED).contains(&age);
        let suspects = files.iter_mut().zip(&ages);
        let suspects = suspects.filter_map(|(pending, age)| is_suspect(*age).then_some(pending));
        let suspects: Vec<_> = suspects.collect();
        ending::inspect(&self.session.host, suspects).await;
        for (pending, age) in files.iter_mut().zip(ages) {
            if age >= settle && !(is_suspect(age) && self.looks_cut(pending)) {
                pending.is_settled = true;
                ready.insert(pending.file.id());
            } else if (once || age >= settle) && !std::mem::replace(&mut pending.is_reported, true)
            {
                let text = format!(
                    "{}: still being written; it will be read when it is complete",
                    pending.file.name
                );
                self.session.notify(Event::Notice(&text));
            }
        }
        self.pending = files;
        ready
    }

    /// Fails the tables of a single run that still wait for a settled file, because its caller takes them to be complete.
    async fn refuse_cut_files(&mut self) -> Result<()> {
        let files = std::mem::take(&mut self.pending);
        let is_cut = |pending: &&Pending| {
            !pending.is_settled && pending.ending.is_some() && !is_on(Mutant::LeavesFileWaiting)
        };
        for pending in files.iter().filter(is_cut) {
            let (cause, remedy) = match pending.ending {
                Some(Ending::Truncated) => ("ends within a record", "complete or remove it"),
                _ => (
                    "lacks the final line break that earlier files had",
                    "end its last line with a line break",
                ),
            };
            let message = format!(
                "{}: the file was not loaded, because it {cause} and may still be written",
                pending.file.name
            );
            let error = Error::new(Code::SourceNotReady, message).with_hint(format!(
                "{remedy}, or run again when it has been unchanged for ten minutes"
            ));
            if pending.sources.is_none() {
                return Err(error);
            }
            for (table, _) in self.needs(pending) {
                if !self.session.stops().has_failed(&table) {
                    self.session.stops_mut().fail(&table, &error);
                }
            }
        }
        self.pending = files;
        self.session.save().await
    }

    /// Whether a file ends inside a record, or without the line break that one of its tables expects.
    fn looks_cut(&mut self, pending: &Pending) -> bool {
        match pending.ending {
            Some(Ending::Truncated) => true,
            Some(Ending::OpenLine(_)) if ending::may_be_csv(&pending.file.name) => {
                let needs = self.needs(pending);
                let mut ledgers = needs
                    .iter()
                    .filter_map(|(table, _)| self.ledgers.get(table));
                ledgers.any(ending::expects_line_break)
            }
            _ => false,
        }
    }

    /// The tables that lack a part of the file, each with the part's source table.
    fn needs(&mut self, pending: &Pending) -> BTreeSet<(String, String)> {
        let sources: Vec<_> = pending.sources.iter().flat_map(BTreeMap::keys).collect();
        self.session.expect_sources(sources.iter().copied());
        let mut needs = BTreeSet::new();
        for source in sources.iter().filter(|source| !source.is_empty()) {
            for table in self.session.route(source) {
                // Invalid records go to every table of their file.
                let parts = sources
                    .iter()
                    .filter(|part| part.is_empty() || *part == source);
                needs.extend(parts.map(|part| (table.clone(), (*part).clone())));
            }
        }
        needs.retain(|(table, _)| pending.file.bytes > 0 || self.snapshot_tables.contains(table));
        if self.session.options.force && !self.reloaded.contains(&pending.file.id()) {
            return needs;
        }
        needs.retain(|(table, source)| {
            let mut versions = pending.digest.iter().chain([&pending.file.stamp]);
            let ledger = self.ledgers.get(table);
            let source = self.entry_source(pending, source);
            let object = Some(&pending.file).filter(|file| file.is_object());
            !ledger.is_some_and(|ledger| {
                let prefix = ledger.version_prefix(&pending.file.name, source);
                versions.any(|version| ledger.has_version(&prefix, version, object))
            })
        });
        needs
    }

    /// A ledger entry: one version of a file and, if the file is mixed, one of its source tables.
    fn entry(&self, pending: &Pending, source: &str, version: &str) -> String {
        let source = self.entry_source(pending, source);
        format!("{}\t{source}\t{version}", pending.file.name)
    }

    fn entry_source<'s>(&self, pending: &Pending, source: &'s str) -> &'s str {
        match is_mixed(&self.session.spec, &pending.file.name) {
            true => source,
            false => "",
        }
    }

    /// The entries that record a file as applied.
    fn entries(&self, pending: &Pending, source: &str) -> Vec<String> {
        let file = &pending.file;
        let digest = pending
            .digest
            .iter()
            .map(|digest| versions::marked(digest, file));
        let fields: BTreeSet<_> = digest.chain([versions::marked_stamp(file)]).collect();
        fields
            .iter()
            .map(|version| self.entry(pending, source, version))
            .collect()
    }

    /// Forgets the files that no table needs any more, and saves progress and lag.
    async fn save_progress(&mut self) -> Result<()> {
        self.refresh().await?;
        let finished = self.count_pending().await?;
        if !finished.is_empty() {
            let random = self.session.host.sink.options().random.next_u64();
            let segment = self.scanned.stage(finished, random).await?;
            progress::of_mut(self.session).ledger = Some(segment.number);
            self.scanned.accept(segment);
        }
        self.session.save().await
    }

    /// Sets each table's lag. Returns the ids of the mixed files that no table needs any more.
    async fn count_pending(&mut self) -> Result<Vec<String>> {
        let files = std::mem::take(&mut self.pending);
        for source in files
            .iter()
            .flat_map(|pending| &pending.sources)
            .flat_map(BTreeMap::keys)
        {
            if !source.is_empty() {
                self.session.route(source);
            }
        }
        let tables = self.session.tables();
        for table in &tables {
            self.load_ledger(table).await?;
            self.session.progress(table).lag = Lag {
                events: Some(0),
                ..Lag::default()
            };
        }
        let mut finished = Vec::new();
        for pending in files {
            let waiting: Vec<_> = match &pending.sources {
                None => tables.iter().map(|table| (table.clone(), None)).collect(),
                Some(sources) => {
                    let needs = self.needs(&pending).into_iter();
                    needs
                        .map(|(table, source)| (table, sources.get(&source).copied().flatten()))
                        .collect()
                }
            };
            for (table, records) in &waiting {
                let lag = &mut self.session.progress(table).lag;
                lag.pending += 1;
                lag.events = lag.events.zip(*records).map(|(sum, records)| sum + records);
                lag.since_ms = lag
                    .since_ms
                    .into_iter()
                    .chain([pending.file.modified_ms])
                    .min();
            }
            if !waiting.is_empty()
                || pending.sources.is_none()
                || !pending.waiting_topics.is_empty()
            {
                self.pending.push(pending);
                continue;
            }
            if is_mixed(&self.session.spec, &pending.file.name) {
                finished.push(format!(
                    "{}\t{}",
                    pending.file.name,
                    versions::marked_stamp(&pending.file)
                ));
            }
            self.finish(pending.file);
        }
        for table in &tables {
            if self.session.progress(table).lag.pending == 0 {
                self.session.stops_mut().succeed(table);
            }
        }
        self.session.checkpoint.error = self
            .pending
            .iter()
            .find_map(|pending| Some(pending.failure.clone()?.0));
        Ok(finished)
    }
}
