//! Copies changed deletion vectors into Puffin files, for v3.
//!
//! Both formats store a vector in the same bytes, but most readers reject an entry that points into a Delta file.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::{TableSnapshot, dv, write_concurrently};

use super::draft::Draft;
use super::plan::Plan;
use super::state::DeleteFile;
use crate::format::puffin;

/// Writes what is needed for the plan, and returns all delete files of the new snapshot.
pub(super) async fn write(
    draft: &mut Draft<'_>,
    before: &[DeleteFile],
    plan: &Plan,
    snapshot: &TableSnapshot,
) -> Result<Vec<DeleteFile>> {
    // After an upgrade, `before` has position deletes, and none of them stays.
    let mut stale = plan.removed_ids();
    let changed = plan
        .changed
        .iter()
        .filter_map(|(file, _)| plan.live.get(&file.path));
    stale.extend(changed.map(|file| file.id));
    let is_current = |file: &&DeleteFile| file.blob.is_some() && file.targets.is_disjoint(&stale);
    let mut files = Vec::from_iter(before.iter().filter(is_current).cloned());

    let covered = BTreeSet::from_iter(files.iter().flat_map(|file| file.targets.iter().copied()));
    let missing = plan.live.values().filter(|file| {
        file.vector.as_ref().is_some_and(|own| own.cardinality > 0) && !covered.contains(&file.id)
    });
    let mut missing = Vec::from_iter(
        missing
            .filter_map(|file| snapshot.files.get(&file.path))
            .cloned(),
    );
    // The vectors of one Delta file are then read together.
    missing.sort_by_cached_key(|file| {
        file.deletion_vector
            .as_ref()
            .map(|own| (own.path_or_inline_dv.clone(), own.offset))
    });

    for group in Vec::from_iter(dv::groups(&missing)) {
        files.extend(copy(draft, plan, group).await?);
    }
    Ok(files)
}

/// Memory holds the vectors of one group.
async fn copy(
    draft: &mut Draft<'_>,
    plan: &Plan,
    group: &[Arc<AddFile>],
) -> Result<Vec<DeleteFile>> {
    let descriptors = Vec::from_iter(
        group
            .iter()
            .filter_map(|file| file.deletion_vector.as_ref()),
    );
    let frames = dv::framed(draft.root, &descriptors).await?;

    let (mut files, mut contents) = (Vec::new(), Vec::new());
    for ((data, descriptor), frame) in group.iter().zip(descriptors).zip(frames) {
        let target = plan.live.get(&data.path);
        let target = target.ok_or_else(|| Error::internal("a deletion vector has no data file"))?;
        let (url, rows) = (
            draft.data_url(&data.path)?,
            descriptor.cardinality.unsigned_abs(),
        );
        let (blob, bytes) = puffin::encode(&url, rows, &frame);
        draft.written_bytes += bytes.len() as u64;
        files.push(DeleteFile {
            path: draft.next_path("deletes.puffin"),
            origin: draft.origin,
            rows,
            bytes: bytes.len() as u64,
            targets: BTreeSet::from([target.id]),
            bounds: (url.clone(), url),
            blob: Some(blob),
        });
        contents.push(bytes);
    }

    let mut writes = Vec::with_capacity(files.len());
    for (file, bytes) in files.iter().zip(contents) {
        writes.push(draft.root.write(&file.path, bytes));
    }
    write_concurrently(writes).await?;
    Ok(files)
}
