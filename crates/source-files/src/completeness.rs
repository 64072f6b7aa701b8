//! Decides whether all parts of an export have arrived. Applying it earlier would delete the rows of the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tidegate_change::Digest;
use tidegate_decode::{finished_name, missing_parts};
use tidegate_stream::spec::Export;

use crate::FileReader;
use crate::exports::Grouping;
use crate::ledger::Ledger;
use crate::listing::Landed;

/// The files of a listing that hold no data, but show how complete an export is.
#[derive(Default)]
pub(crate) struct ExportEvidence {
    /// The time of each `_SUCCESS` file, by its directory.
    markers: HashMap<String, i64>,
    unfinished: Vec<Landed>,
}

impl ExportEvidence {
    pub(crate) fn new(markers: Vec<Landed>, unfinished: Vec<Landed>) -> Self {
        let entry = |own: Landed| Some((own.name.rsplit_once('/')?.0.to_owned(), own.modified_ms));
        Self {
            markers: markers.into_iter().filter_map(entry).collect(),
            unfinished,
        }
    }

    /// The time of the nearest marker above a file.
    fn marker_ms(&self, file: &Landed) -> Option<i64> {
        let mut directories = file
            .name
            .rmatch_indices('/')
            .map(|(at, _)| &file.name[..at]);
        directories.find_map(|directory| self.markers.get(directory).copied())
    }

    /// Whether a marker was written after each file. An upload in name order sends the marker first, which `settle` covers.
    pub(crate) fn confirms(&self, files: &[Landed], settle: Duration) -> bool {
        let settle_ms = i64::try_from(settle.as_millis()).unwrap_or(i64::MAX);
        files.iter().all(|file| {
            self.marker_ms(file)
                .is_some_and(|ms| ms.saturating_add(settle_ms) >= file.modified_ms)
        })
    }
}

/// The listed files of one export.
pub(crate) struct ExportParts {
    pub(crate) export: Export,
    /// Those that the table has seen.
    pub(crate) earlier: Vec<Landed>,
    pub(crate) new: Vec<Landed>,
}

impl ExportParts {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Landed> {
        self.earlier.iter().chain(&self.new)
    }

    /// The rank and the digest of the parts with which the export was last applied.
    pub(crate) fn recorded<'a>(&self, ledger: Option<&'a Ledger>) -> Option<(usize, &'a str)> {
        let entry = ledger?.last_with_prefix(&prefix_of(&self.export))?;
        let (rank, digest) = entry.split_once('\t')?;
        Some((rank.parse().ok()?, digest))
    }

    /// Whether every part that was applied is still there, although it may have been rewritten.
    pub(crate) fn is_intact(&self, ledger: Option<&Ledger>) -> bool {
        let Some(((_, recorded), ledger)) = self.recorded(ledger).zip(ledger) else {
            return true;
        };
        let is_known = |file: &&Landed| {
            let prefix = format!("{}\t\t", file.name);
            ledger.last_with_prefix(&prefix).is_some()
        };
        // A known name may have been empty, and is then a late part.
        let rewritten = self.new.iter().filter(is_known);
        recorded == digest_of(self.earlier.iter()).1
            || recorded == digest_of(self.earlier.iter().chain(rewritten)).1
    }

    /// The ledger entries that record the export as applied with these parts, and whether it had a marker.
    pub(crate) fn entries(
        &self,
        ledger: Option<&Ledger>,
        evidence: &ExportEvidence,
    ) -> Vec<String> {
        let (count, digest) = digest_of(self.all());
        // The last entry counts, even if a correction has fewer parts.
        let rank = self
            .recorded(ledger)
            .map_or(count, |(rank, _)| count.max(rank + 1));
        let mut entries = vec![format!("{}{rank:010}\t{digest}", prefix_of(&self.export))];
        let has_marker = self.has_marker(evidence);
        if has_marker != self.expects_marker(ledger) {
            let (prefix, version) = (self.marker_prefix(), self.export.rank);
            entries.push(format!("{prefix}{version:020}\t{rank:010}\t{has_marker}"));
        }
        entries
    }

    fn has_marker(&self, evidence: &ExportEvidence) -> bool {
        self.all().all(|file| evidence.marker_ms(file).is_some())
    }

    /// Whether the previous export of the same scope had a marker. Scopes may have different writers.
    fn expects_marker(&self, ledger: Option<&Ledger>) -> bool {
        let entry = ledger.and_then(|own| own.last_with_prefix(&self.marker_prefix()));
        entry.is_some_and(|entry| entry.ends_with("true"))
    }

    fn marker_prefix(&self) -> String {
        format!(
            "\tmarker\t{}\t",
            self.export.scope.as_deref().unwrap_or_default()
        )
    }
}

/// Precedes the rank and the scope in the ledger entries of exports.
pub(crate) const EXPORT: &str = "\texport\t";

/// Begins the ledger entries that record an applied export.
pub(crate) fn prefix_of(export: &Export) -> String {
    let scope = export.scope.as_deref().unwrap_or_default();
    format!("{EXPORT}{}\t{scope}\t", export.rank)
}

/// The number of files and a digest of their names. An empty file may still be written, so it does not count.
fn digest_of<'a>(files: impl Iterator<Item = &'a Landed>) -> (usize, String) {
    let written = files.filter(|file| file.bytes > 0);
    let names: BTreeSet<_> = written.map(|file| &file.name).collect();
    let digest = Digest::of(serde_json::json!(names).to_string().as_bytes());
    (names.len(), serde_json::json!(digest).to_string())
}

/// Why an export is not complete.
pub(crate) struct ExportFlaw {
    /// Continues the words "the export".
    pub(crate) cause: String,
    pub(crate) remedy: &'static str,
    /// When one of its files last changed.
    pub(crate) changed_ms: i64,
    /// Whether applied parts are gone, so that it cannot be applied even if the user accepts incomplete exports.
    pub(crate) has_lost_parts: bool,
}

impl FileReader<'_> {
    /// What shows that an export lacks parts.
    pub(crate) fn flaw_of(
        &self,
        table: &str,
        grouping: &Grouping,
        parts: &ExportParts,
    ) -> Option<ExportFlaw> {
        let (ledger, spec) = (self.ledgers.get(table), &self.session.spec);
        let is_confirmed = self.evidence.confirms(&parts.new, spec.reading.settle);
        // A staging directory such as `_temporary` must not count as a part of the table's name.
        let directories: BTreeSet<_> = parts.all().map(Landed::directory).collect();
        let is_own = |file: &&Landed| {
            let directory = file.directory();
            let is_below = |own: &String| {
                let rest = directory.strip_prefix(own);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            };
            let export = grouping.export_named(finished_name(&file.name));
            (directories.iter().any(is_below) || directory.starts_with('_'))
                && export.is_ok_and(|own| own == parts.export)
        };
        let unfinished = self.evidence.unfinished.iter().filter(is_own);
        // A file that is older than the marker was left behind by a failed task.
        let is_active = |file: &&Landed| {
            !is_confirmed
                || self
                    .evidence
                    .marker_ms(file)
                    .is_none_or(|ms| ms < file.modified_ms)
        };
        // One that is older than the part of its name was left behind by a failed upload.
        let is_replaced = |file: &Landed| {
            let name = finished_name(&file.name);
            let is_later = |part: &Landed| part.bytes > 0 && part.modified_ms > file.modified_ms;
            parts.all().any(|part| part.name == name && is_later(part))
        };
        let unfinished = unfinished
            .filter(is_active)
            .filter(|file| !is_replaced(file))
            .max_by_key(|file| file.modified_ms);
        let has_lost_parts = !is_confirmed && !parts.is_intact(ledger);
        let cause = if let Some(file) = unfinished {
            format!("has the unfinished file {}", file.name)
        } else if let Some(found) = missing_parts(parts.all().map(|file| file.name.as_str())) {
            format!("has {found}")
        } else if parts.expects_marker(ledger) && !parts.has_marker(&self.evidence) {
            "lacks the _SUCCESS file that the previous one had".to_owned()
        } else if has_lost_parts {
            "has new parts, but lacks both some applied ones and a new _SUCCESS file".to_owned()
        } else {
            return None;
        };
        let times = parts.all().chain(unfinished).map(|file| file.modified_ms);
        Some(ExportFlaw {
            cause,
            remedy: match unfinished {
                Some(_) => {
                    "upload that part again, or remove the unfinished file if no part is missing"
                }
                None => "complete it, or remove the whole export to skip it",
            },
            changed_ms: times.max()?,
            has_lost_parts,
        })
    }

    /// When an export last changed, if its files have no bytes and nothing confirms that its source is empty.
    pub(crate) fn empty_since_ms(&self, grouping: &Grouping, parts: &ExportParts) -> Option<i64> {
        let settle = self.session.spec.reading.settle;
        let is_failed = parts.all().all(|file| file.bytes == 0)
            && !grouping.may_be_emptied
            && !self.evidence.confirms(&parts.new, settle);
        let times = parts.all().map(|file| file.modified_ms);
        times.max().filter(|_| is_failed)
    }

    /// Whether one of these new files belongs to a later export of the same scope that is complete.
    pub(crate) fn is_superseded(
        &self,
        table: &str,
        grouping: &Grouping,
        export: &Export,
        files: Vec<Landed>,
    ) -> bool {
        let mut later = BTreeMap::<_, Vec<_>>::new();
        for file in files {
            if let Ok(own) = grouping.export(&file)
                && own.rank > export.rank
                && own.scope == export.scope
            {
                later.entry(own).or_default().push(file);
            }
        }
        later.into_iter().any(|(export, new)| {
            let earlier = Vec::new();
            let parts = ExportParts {
                export,
                earlier,
                new,
            };
            self.flaw_of(table, grouping, &parts).is_none()
                && self.empty_since_ms(grouping, &parts).is_none()
        })
    }
}
