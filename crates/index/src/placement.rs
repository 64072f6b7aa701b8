//! Adds new shards to the layer that they continue, so that small commits between the batches of a load do not make each
//! batch a layer of its own, which maintenance would merge.

use tidegate_change::Result;
use tidegate_change::key::{IndexHash, KeySpan};

use crate::entry::{FileRef, Location, Presence};
use crate::locate::Index;
use crate::manifest::{IndexManifest, RunDescriptor};

impl Index {
    /// The manifest with the newest runs, of which no two share a key. They precede other runs only if the index has no
    /// entry for any of their keys, because their age then decides no lookup.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn with_new_runs(&self, mut runs: Vec<RunDescriptor>) -> Result<IndexManifest> {
        // Shards in key order form a layer.
        runs.sort_by_key(|run| run.keys.map(|keys| (keys.first, keys.last)));
        let mut manifest = self.manifest().clone();
        let mut position = manifest.runs.len();
        // The node that commits to a divided index opens no run.
        if !self.boundaries().is_divided()
            && let Some((end, span)) = continued_layer(&manifest, &runs)
            && !self.shares_a_key(&runs, &span).await?
        {
            position = end;
        }
        manifest.runs.splice(position..position, runs);
        Ok(manifest)
    }

    async fn shares_a_key(&self, shards: &[RunDescriptor], span: &KeySpan) -> Result<bool> {
        let near = self.within(span);
        let mut added = self.manifest().cleared();
        added.runs = shards.to_vec();
        let added = self.with_manifest(added);
        let mut entries = near.merged().await?;
        let mut step = Vec::new();
        loop {
            entries.step(&mut step).await?;
            if step.is_empty() {
                return Ok(false);
            }
            let hashes: Vec<IndexHash> =
                step.iter().map(|own| own.entry.hash.index_hash()).collect();
            let found = added.locate(&hashes, &is_present).await?;
            if found.locations.iter().any(|own| *own != Location::Absent) {
                return Ok(true);
            }
        }
    }
}

fn is_present(_: &FileRef) -> Presence {
    Presence::Present
}

/// The position after the shard that these follow in key order, and their span. None if that is the end anyway, or if
/// checking their keys would cost more than writing them did.
fn continued_layer(manifest: &IndexManifest, shards: &[RunDescriptor]) -> Option<(usize, KeySpan)> {
    // A lookup would not find the entry of a removed key.
    let spans = shards
        .iter()
        .map(|run| run.keys.filter(|_| run.live == run.entries));
    let spans: Vec<KeySpan> = spans.collect::<Option<_>>()?;
    let span = spans.into_iter().reduce(KeySpan::union)?;
    let ends = manifest.runs.iter().zip(1usize..);
    let ends = ends.filter_map(|(run, end)| Some((run.keys?.last, end)));
    let (_, end) = ends.filter(|(last, _)| *last <= span.first).max()?;
    let next = manifest.runs.get(end)?;
    let splits_layer = next.keys.is_some() && next.may_overlap(&span);
    let entries: u64 = shards.iter().map(|run| run.entries).sum();
    (!splits_layer && manifest.entries_near(&span) <= entries).then_some((end, span))
}
