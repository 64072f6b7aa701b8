//! What a publication changes. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{AddFile, DeletionVectorDescriptor};

use super::state::{DataFile, DeleteFile, FileId, State};
use crate::format::manifest::Origin;
use crate::format::metadata::ADDED_VECTORS;

/// The data files of a Delta version, compared with those of the last publication.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// All files of the version, by path.
    pub(super) live: BTreeMap<String, DataFile>,
    pub(super) removed: Vec<DataFile>,
    /// The files whose deletion vector is not the published one, each with that one, by path.
    pub(super) changed: Vec<(Arc<AddFile>, Option<DeletionVectorDescriptor>)>,
}

impl Plan {
    pub(super) fn between(
        before: &State,
        snapshot: &TableSnapshot,
        origin: Origin,
    ) -> Result<Self> {
        let mut published: BTreeMap<_, _> =
            before.data_files().map(|own| (&own.path, own)).collect();
        let mut last_id = before.data_files().map(|own| own.id).max().unwrap_or(0);
        let mut plan = Self::default();
        for add in snapshot.files.iter() {
            let mut file = match published.remove(&add.path) {
                Some(file) => file.clone(),
                None => {
                    last_id += 1;
                    DataFile {
                        id: last_id,
                        path: add.path.clone(),
                        origin,
                        rows: add.num_records()?,
                        bytes: add.size.unsigned_abs(),
                        vector: None,
                        first_row_id: None,
                    }
                }
            };
            if file.vector != add.deletion_vector {
                let vector = std::mem::replace(&mut file.vector, add.deletion_vector.clone());
                plan.changed.push((Arc::clone(add), vector));
            }
            plan.live.insert(add.path.clone(), file);
        }
        plan.removed = published.into_values().cloned().collect();
        plan.changed.sort_by(|(a, _), (b, _)| a.path.cmp(&b.path));
        Ok(plan)
    }

    /// The operation of the snapshot. `is_rewrite` says that its Delta versions change no row.
    pub(super) fn operation(
        &self,
        before: &State,
        after: &State,
        is_rewrite: bool,
    ) -> &'static str {
        let keeps_rows = self.removed.is_empty() && self.changed.is_empty();
        // Only an upgrade replaces the position deletes of unchanged vectors.
        let has_vectors = |state: &State| state.deletes.iter().any(|own| own.blob.is_some());
        let converts = !before.deletes.is_empty() && !has_vectors(before) && has_vectors(after);
        let adds_files = self.live.len() > before.data_files().count();
        match (keeps_rows, converts) {
            (true, false) => "append",
            (true, true) if !adds_files => "replace",
            _ if is_rewrite => "replace",
            _ => "overwrite",
        }
    }

    pub(super) fn removed_ids(&self) -> BTreeSet<FileId> {
        self.removed.iter().map(|file| file.id).collect()
    }
}

/// Which files of these sizes a new one absorbs, as positions in `sizes`: each that is at most twice as large as the
/// new one has become. An entry is thus rewritten a logarithmic number of times, and few files remain.
pub(super) fn absorbed(mut size: u64, sizes: &[u64], size_max: u64) -> BTreeSet<usize> {
    let mut ascending: Vec<_> = sizes.iter().copied().zip(0..).collect();
    ascending.sort_unstable();
    let taken = ascending.into_iter().take_while(|(other, _)| {
        let fits = *other <= 2 * size && size + other <= size_max;
        size += other;
        fits
    });
    taken.map(|(_, position)| position).collect()
}

/// The `summary` of a snapshot. Some engines answer counts from its totals.
pub(super) fn summary(
    before: &State,
    after: &State,
    plan: &Plan,
    origin: Origin,
) -> BTreeMap<String, String> {
    let data =
        |files: &mut dyn Iterator<Item = &DataFile>| totals(files.map(|own| (own.rows, own.bytes)));
    let deletes = |files: &mut dyn Iterator<Item = &DeleteFile>| {
        totals(files.map(|own| (own.rows, own.bytes)))
    };
    let kept: BTreeSet<_> = after.deletes.iter().map(|own| &own.path).collect();
    let added = data(&mut after.data_files().filter(|own| own.origin == origin));
    let removed = data(&mut plan.removed.iter());
    let added_deletes = deletes(&mut after.deletes.iter().filter(|own| own.origin == origin));
    let removed_deletes = deletes(
        &mut before
            .deletes
            .iter()
            .filter(|own| !kept.contains(&own.path)),
    );
    let (all, all_deletes) = (
        data(&mut after.data_files()),
        deletes(&mut after.deletes.iter()),
    );
    let vectors = |state: &State, is_counted: &dyn Fn(&DeleteFile) -> bool| {
        let files = state.deletes.iter();
        files
            .filter(|own| own.blob.is_some() && is_counted(own))
            .count() as u64
    };
    let counts = [
        (ADDED_VECTORS, vectors(after, &|own| own.origin == origin)),
        (
            "removed-dvs",
            vectors(before, &|own| !kept.contains(&own.path)),
        ),
        ("added-data-files", added.files),
        ("added-records", added.rows),
        ("deleted-data-files", removed.files),
        ("deleted-records", removed.rows),
        ("added-delete-files", added_deletes.files),
        ("added-position-deletes", added_deletes.rows),
        ("removed-delete-files", removed_deletes.files),
        ("removed-position-deletes", removed_deletes.rows),
    ];
    let totals = [
        ("total-data-files", all.files),
        ("total-records", all.rows),
        ("total-delete-files", all_deletes.files),
        ("total-position-deletes", all_deletes.rows),
        ("total-equality-deletes", 0),
        ("total-files-size", all.bytes + all_deletes.bytes),
    ];
    let counts = counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .chain(totals);
    counts
        .map(|(name, count)| (name.to_owned(), count.to_string()))
        .collect()
}

#[derive(Clone, Copy, Default)]
struct Totals {
    files: u64,
    rows: u64,
    bytes: u64,
}

fn totals(files: impl Iterator<Item = (u64, u64)>) -> Totals {
    files.fold(Totals::default(), |sum, (rows, bytes)| Totals {
        files: sum.files + 1,
        rows: sum.rows + rows,
        bytes: sum.bytes + bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absorbing_stops_at_a_much_larger_file_or_at_the_limit() {
        assert_eq!(
            absorbed(10, &[1_000, 60, 20], 10_000),
            BTreeSet::from([1, 2])
        );
        assert_eq!(absorbed(10, &[1_000, 60, 20], 89), BTreeSet::from([2]));
        assert_eq!(absorbed(0, &[1], 100), BTreeSet::new());
    }

    #[test]
    fn files_and_rewrites_grow_logarithmically() {
        let (mut files, mut written) = (Vec::new(), 0);
        for _ in 0..10_000 {
            let taken = absorbed(1, &files, u64::MAX);
            let size = 1 + taken.iter().rev().map(|at| files.remove(*at)).sum::<u64>();
            files.push(size);
            written += size;
            assert!(files.len() <= 14, "{files:?}");
        }
        assert!(written <= 14 * 10_000, "{written}");
    }
}
