//! Which runs make up the index of a table version.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};
use tidegate_change::key::KeySpan;
use tidegate_change::{AttemptId, Error, Random, Result};
use tidegate_delta::names;

use crate::error;
use crate::format::footer::Footer;

const FORMAT: u32 = 2;
/// Most bytes of one inline run, and of all of them: every commit stores them again.
const INLINE_RUN_BYTES_MAX: u64 = 1_536;
const INLINE_BYTES_MAX: u64 = 3_072;

/// The index of one table version, as the commit stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexManifest {
    format: u32,
    /// Seed of the table's index hashes.
    #[serde(with = "hex_seed")]
    seed: u64,
    /// The runs, oldest first.
    pub runs: Vec<RunDescriptor>,
    /// Whether it stands for a manifest that cannot be read: nothing is answered from it.
    #[serde(skip)]
    is_unreadable: bool,
}

/// A run, with what a reader checks it by.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunDescriptor {
    /// Where it lies, relative to the table's root.
    pub path: String,
    /// Length of the object.
    pub bytes: u64,
    /// Number of entries.
    pub entries: u64,
    /// Entries that point to rows.
    pub live: u64,
    /// Entries that point to tombstones; the rest are gone keys.
    pub tombstones: u64,
    /// How often its oldest entries were merged.
    pub level: u32,
    /// Least stored hash.
    #[serde(with = "hex_hash")]
    pub first: u128,
    /// Greatest stored hash.
    #[serde(with = "hex_hash")]
    pub last: u128,
    /// The bytes of a tiny run, as base64. No object exists then, and `path` only identifies the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline: Option<String>,
    /// Set for a shard: all its keys are in this span, so lookups of other keys skip it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeySpan>,
}

impl IndexManifest {
    /// The index of an empty table, with a seed that nobody can foresee.
    pub fn new(random: &dyn Random) -> Self {
        Self::with_seed(random.next_u64())
    }

    /// The index of an empty table with a given seed.
    #[must_use]
    pub fn with_seed(seed: u64) -> Self {
        Self {
            format: FORMAT,
            seed,
            runs: Vec::new(),
            is_unreadable: false,
        }
    }

    /// The index that a commit stores as text. One that cannot be read, because it is damaged or of another
    /// format, says so when it is first asked: as damage ([`crate::is_damage`]) that a rebuild mends.
    #[must_use]
    pub fn stored(text: &str, seed: u64) -> Self {
        Self::from_json(text).unwrap_or_else(|_| Self {
            is_unreadable: true,
            ..Self::with_seed(seed)
        })
    }

    /// Refuses to answer from a manifest that could not be read.
    pub(crate) fn check(&self) -> Result<()> {
        match self.is_unreadable {
            true => Err(error::unreadable()),
            false => Ok(()),
        }
    }

    /// The same index without a run: every key is absent.
    #[must_use]
    pub fn cleared(&self) -> Self {
        Self::with_seed(self.seed)
    }

    /// The seed to hash keys with: `IndexHash::of(canonical, seed)`.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Entries of all runs, shadowed ones counted.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.runs.iter().map(|run| run.entries).sum()
    }

    /// Bytes of all runs.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes).sum()
    }

    /// The size up to which a commit's run, following the first `kept` ones, is stored inline to save an object.
    ///
    /// That pays only with frequent commits, which an index shows by having merged runs.
    pub(crate) fn inline_bytes_max(&self, kept: usize) -> u64 {
        if kept == 0 || self.runs.iter().all(|run| run.level == 0) {
            return 0;
        }
        let inline = self
            .runs
            .iter()
            .take(kept)
            .filter(|run| run.inline.is_some());
        let used: u64 = inline.map(|run| run.bytes).sum();
        INLINE_BYTES_MAX
            .saturating_sub(used)
            .min(INLINE_RUN_BYTES_MAX)
    }

    /// This index with merged runs in place of theirs; None where it does not have them any more.
    #[must_use]
    pub fn with_merged(&self, merged: &MergedRuns) -> Option<Self> {
        let positions = self.positions_of(&merged.replaced)?;
        let first = *positions.first()?;
        let last = *positions.last()?;
        // Others may have put runs among older ones meanwhile.
        let spans = merged.replaced.iter().map(RunDescriptor::span);
        let span = spans.reduce(KeySpan::union)?;
        let between = self.runs[first..=last].iter();
        if between.filter(|run| run.may_overlap(&span)).count() > positions.len() {
            return None;
        }
        let mut manifest = self.clone();
        manifest.remove_runs(&positions);
        let place = last + 1 - positions.len();
        manifest
            .runs
            .splice(place..place, merged.runs.iter().cloned());
        Some(manifest)
    }

    /// The positions of some runs, if the index has all of them in this order.
    pub(crate) fn positions_of(&self, runs: &[RunDescriptor]) -> Option<Vec<usize>> {
        let mut rest = self.runs.iter().enumerate();
        let position = |run: &RunDescriptor| Some(rest.find(|(_, other)| *other == run)?.0);
        runs.iter().map(position).collect()
    }

    pub(crate) fn runs_at(&self, positions: &[usize]) -> Vec<RunDescriptor> {
        let runs = positions.iter().filter_map(|at| self.runs.get(*at));
        runs.cloned().collect()
    }

    /// Removes the runs at ascending positions.
    pub(crate) fn remove_runs(&mut self, positions: &[usize]) {
        let mut seen = 0;
        self.runs.retain(|_| {
            seen += 1;
            positions.binary_search(&(seen - 1)).is_err()
        });
    }

    /// The text that a commit stores.
    ///
    /// # Errors
    /// `INTERNAL` when it cannot be written as JSON, `CORRUPT` for one that could not be read.
    pub fn to_json(&self) -> Result<String> {
        self.check()?;
        serde_json::to_string(self)
            .map_err(|e| Error::internal("index manifest cannot be written").with_source(e))
    }

    /// Reads the text of a commit.
    ///
    /// # Errors
    /// `CORRUPT` when it is no manifest of this format.
    pub fn from_json(text: &str) -> Result<Self> {
        let manifest: Self = serde_json::from_str(text)
            .map_err(|e| Error::corrupt("failed to parse the index manifest").with_source(e))?;
        if manifest.format != FORMAT {
            return Err(Error::corrupt("index manifest has an unknown format"));
        }
        Ok(manifest)
    }
}

impl RunDescriptor {
    pub(crate) fn new(path: String, footer: &Footer, bytes: u64, level: u32) -> Self {
        Self {
            path,
            bytes,
            entries: footer.entries,
            live: footer.live,
            tombstones: footer.tombstones,
            level,
            first: footer.first.bits(),
            last: footer.last.bits(),
            inline: None,
            keys: None,
        }
    }

    /// Whether the run's own footer says the same.
    pub(crate) fn agrees_with(&self, footer: &Footer) -> bool {
        let counts = (footer.entries, footer.live, footer.tombstones);
        (self.entries, self.live, self.tombstones) == counts
            && (self.first, self.last) == (footer.first.bits(), footer.last.bits())
    }
}

/// Runs that are consecutive within their key ranges, and those that can replace them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedRuns {
    /// The runs that were read.
    pub replaced: Vec<RunDescriptor>,
    /// The runs that were written; none if no entry is left.
    pub runs: Vec<RunDescriptor>,
}

/// Names the runs that an attempt writes. Clones share one counter, so they never repeat a name.
#[derive(Clone, Debug)]
pub struct RunNames {
    attempt: AttemptId,
    next: Arc<AtomicU32>,
}

impl RunNames {
    /// Names `_tidegate/index/<writer>-<attempt>-<n>.run`, with n from `first`: nodes that write for one attempt begin
    /// far from each other.
    #[must_use]
    pub fn new(attempt: AttemptId, first: u32) -> Self {
        Self {
            attempt,
            next: Arc::new(AtomicU32::new(first)),
        }
    }

    /// A name that was not given before, relative to the table's root.
    pub fn next_path(&mut self) -> String {
        names::index_run(self.attempt, self.next_number())
    }

    /// A number that was not given before. The attempt's other files take theirs from here too.
    #[must_use]
    pub fn next_number(&self) -> u32 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }
}

mod hex_seed {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(seed: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{seed:016x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        let text = String::deserialize(from)?;
        u64::from_str_radix(&text, 16).map_err(serde::de::Error::custom)
    }
}

mod hex_hash {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(hash: &u128, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{hash:024x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
        let text = String::deserialize(from)?;
        u128::from_str_radix(&text, 16).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;
