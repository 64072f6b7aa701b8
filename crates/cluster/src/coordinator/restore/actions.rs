//! The commit that turns the current version into an earlier one.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_delta::actions::{Action, AddFile, Txn};
use tidegate_delta::stored::OnRestore;
use tidegate_delta::{Domain, TableDefinition, TableSnapshot};

use crate::coordinator::log::restores::Restores;
use crate::coordinator::log::sources;
use crate::coordinator::reconcile::adopt::{NO_OFFSET, progress_of};
use crate::metadata::{LogProgress, Producers};

/// The actions of a restore, and the table's progress after it.
pub(super) fn plan(
    current: &TableSnapshot,
    target: &TableSnapshot,
    producers: &Producers,
    now_ms: i64,
) -> Result<(Vec<Action>, LogProgress)> {
    let mut progress = progress_of(target)?;
    // A producer that was fenced stays fenced.
    for (source, producer) in producers {
        progress.producers.get_or_default(source).producer_epoch = producer.producer_epoch;
    }
    let mut actions = TableDefinition::rewind(current, target);
    actions.extend(offsets(current, target, now_ms));
    actions.extend(domains(current, target));
    let stored = sources::read(current)?;
    actions.extend(sources::actions(&stored, &progress.producers)?);
    actions.push(Restores::of(current)?.record(current.version.next(), target.version)?);
    actions
        .extend(only_in(current, target).map(|file| Action::Remove(file.to_remove(now_ms, true))));
    actions.extend(only_in(target, current).map(|file| {
        Action::Add(AddFile {
            data_change: true,
            ..file.clone()
        })
    }));
    Ok((actions, progress))
}

/// The files of one version that another lacks, or has with another deletion vector.
pub(super) fn only_in<'a>(
    one: &'a TableSnapshot,
    other: &'a TableSnapshot,
) -> impl Iterator<Item = &'a AddFile> {
    one.files.iter().map(|file| &**file).filter(|file| {
        other
            .files
            .get(&file.path)
            .is_none_or(|same| same.deletion_vector != file.deletion_vector)
    })
}

fn domains(current: &TableSnapshot, target: &TableSnapshot) -> Vec<Action> {
    let names = BTreeSet::from_iter(current.domains.names().chain(target.domains.names()));
    names
        .into_iter()
        .filter(|name| Domain::rules_of(name.as_ref()).restore == OnRestore::Rewound)
        .filter(|name| current.domains.get(name) != target.domains.get(name))
        .map(|name| Action::Domain(target.domains.action(name)))
        .collect()
}

fn offsets(current: &TableSnapshot, target: &TableSnapshot, now_ms: i64) -> Vec<Action> {
    let prefix = format!("{}/", target.metadata.id);
    let own = current
        .transactions
        .values()
        .filter(|txn| txn.app_id.starts_with(&prefix));
    own.filter_map(|txn| {
        let version = target
            .transactions
            .get(&txn.app_id)
            .map_or(NO_OFFSET, |earlier| earlier.version);
        (version != txn.version).then(|| {
            Action::Txn(Txn {
                app_id: txn.app_id.clone(),
                version,
                last_updated: Some(now_ms),
            })
        })
    })
    .collect()
}
