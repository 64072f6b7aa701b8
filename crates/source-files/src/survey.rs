//! Decides how much of the source a trigger lists, and forgets the files that have left it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;
use tidegate_decode::is_load_file;
use tidegate_delta::DeltaLog;

use crate::completeness::ExportEvidence;
use crate::ledger::name_hash;
use crate::listing::{self, Landed, Listing};
use crate::watch::Watch;
use crate::{FileReader, moves, suspicions};

/// With more unsettled files than this, a full listing is cheaper than asking for each.
const UNSETTLED_MAX: usize = 1000;
/// Settled files that are checked again too. The first ones include a failing file, which may have been replaced.
const SETTLED_CHECKS: usize = 16;
const CONCURRENT_CHECKS: usize = 16;
/// The time between sweeps of ledger segments, and the margin for the store's clock.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

impl FileReader<'_> {
    /// Updates the pending files, and saves progress.
    pub(crate) async fn survey(&mut self, paths: &[String]) -> Result<()> {
        if let Some(files) = self.list_recent().await? {
            self.observe(files);
            let emptied = self.emptied_loads.values().cloned().collect();
            self.suspect_reloads(emptied).await;
            return self.save_progress().await;
        }
        let (host, spec) = (&self.session.host, &self.session.spec);
        let started_ms = host.now_ms();
        let Listing {
            files,
            markers,
            unfinished,
        } = listing::list(host, spec, paths).await?;
        // Other sources on the command line say nothing about the files that they leave out.
        let whole = spec
            .reading
            .base
            .as_ref()
            .filter(|base| paths == std::slice::from_ref(*base));
        self.watch = match whole.filter(|_| !self.session.options.once) {
            Some(source) => Watch::after(host, source, &files, spec.trigger.interval, started_ms)?,
            None => None,
        };
        let listed = files.iter().chain(&markers);
        let names: Option<HashSet<_>> =
            whole.map(|_| listed.map(|file| name_hash(&file.name)).collect());
        self.lone_markers = suspicions::lone_markers(markers.clone(), &files);
        self.evidence = ExportEvidence::new(markers, unfinished);
        let is_dms = spec.format == SourceFormat::Dms;
        let is_emptied = |file: &&Landed| is_dms && file.bytes == 0 && is_load_file(&file.name);
        let emptied = files.iter().filter(is_emptied).cloned().collect();
        self.observe_all(files).await;
        self.save_progress().await?;
        self.suspect_reloads(emptied).await;
        if let Some(mut names) = names {
            // The earlier name of a moved file is needed until the move has been recognized.
            for pending in &self.pending {
                let birth = BTreeSet::from_iter(pending.file.trace().map(|trace| trace.birth));
                for ledger in self.ledgers.values() {
                    let former = moves::former_names(ledger, &pending.file);
                    names.extend(
                        former
                            .into_iter()
                            .chain(ledger.names_with(&birth))
                            .map(name_hash),
                    );
                }
            }
            for ledger in self.ledgers.values_mut().chain([&mut self.scanned]) {
                ledger.note_listed(&names);
            }
        }
        self.sweep().await;
        Ok(())
    }

    /// The pending files and the recent ones. None if the source must be listed in full.
    async fn list_recent(&mut self) -> Result<Option<Vec<Landed>>> {
        let host = self.session.host.clone();
        let unsettled = self.pending.iter().filter(|own| !own.is_settled).count();
        let watch = self.watch.as_mut();
        let Some(watch) =
            watch.filter(|own| host.elapsed() < own.until && unsettled <= UNSETTLED_MAX)
        else {
            return Ok(None);
        };
        let recent = watch.recent(&host).await?;
        let (mut files, mut checks) = (BTreeMap::new(), Vec::new());
        for (at, pending) in self.pending.iter().enumerate() {
            let file = pending.file.clone();
            match pending.is_settled && at >= SETTLED_CHECKS {
                true => drop(files.insert(file.name.clone(), file)),
                false => checks.push(file.current(&host)),
            }
        }
        let checked: Vec<_> = stream::iter(checks)
            .buffered(CONCURRENT_CHECKS)
            .try_collect()
            .await?;
        let found = recent.into_iter().chain(checked.into_iter().flatten());
        files.extend(found.map(|file| (file.name.clone(), file)));
        let mut files = self.without_empty(files.into_values().collect()).await;
        files.retain(|file| !self.is_done(&file.id()));
        // What an export or a DMS load means depends on the files around it.
        let is_dms = self.session.spec.format == SourceFormat::Dms;
        if is_dms && files.iter().any(|file| is_load_file(&file.name)) {
            return Ok(None);
        }
        for source in files.iter().map(Landed::directory).collect::<BTreeSet<_>>() {
            if self.has_exports(&source).await {
                return Ok(None);
            }
        }
        Ok(Some(files))
    }

    /// Deletes the ledger segments that no restorable version refers to. A failure only postpones that.
    async fn sweep(&mut self) {
        let host = &self.session.host;
        if host.elapsed() < self.next_sweep {
            return;
        }
        self.next_sweep = host.elapsed() + SWEEP_INTERVAL;
        let margin_ms = i64::try_from(SWEEP_INTERVAL.as_millis()).unwrap_or(0);
        let mut outcomes = Vec::new();
        if self.scanned.head().is_some() {
            outcomes.push(self.scanned.sweep(host.now_ms() - margin_ms).await);
        }
        for (table, ledger) in &self.ledgers {
            let stored = self.session.stored(table);
            let Some(state) = stored.filter(|state| state.oldest_kept.0 > 0) else {
                continue;
            };
            let swept = async {
                let log = DeltaLog::new(host.sink.root(&state.location)?);
                let oldest = log.read_commit_if_there(state.oldest_kept).await?;
                match oldest.and_then(|commit| commit.info()?.timestamp) {
                    Some(time_ms) => ledger.sweep(time_ms - margin_ms).await,
                    None => Ok(()),
                }
            };
            outcomes.push(swept.await);
        }
        for error in outcomes.into_iter().filter_map(Result::err) {
            let pipeline = self.session.spec.name();
            tracing::warn!(pipeline, %error, "failed to delete old lists of applied files");
        }
    }
}
