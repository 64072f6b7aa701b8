//! The files and attempts that a Delta log references.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::actions::Action;
use tidegate_delta::log::{CommitOrigin, TableCommit, classify};
use tidegate_delta::stored::NamedFiles;
use tidegate_delta::{Domain, TableSnapshot, names, path};

/// The attempt that wrote a commit, if Tidegate did.
pub(crate) fn attempt_of_commit(commit: &TableCommit) -> Option<AttemptId> {
    match classify(commit) {
        CommitOrigin::Own { attempt } => names::parse_attempt(&attempt),
        CommitOrigin::Harmless | CommitOrigin::Foreign { .. } => None,
    }
}

/// The data files, deletion vectors and hidden files of a version.
///
/// # Errors
/// `CORRUPT` if a domain is invalid.
pub fn files_of_version(snapshot: &TableSnapshot) -> Result<BTreeSet<String>> {
    let mut paths: BTreeSet<_> = snapshot
        .files
        .iter()
        .flat_map(|file| file.named_files())
        .collect();
    for (name, configuration) in snapshot.domains.iter() {
        note_domain(name, configuration, &mut paths)?;
    }
    Ok(paths)
}

/// The files of an attempt that its commit references.
pub(crate) fn files_of_attempt(attempt: AttemptId, actions: &[Action]) -> Result<BTreeSet<String>> {
    let mut paths = files_named_by(actions);
    for action in actions {
        if let Action::Domain(domain) = action
            && !domain.removed
        {
            note_domain(&domain.domain, &domain.configuration, &mut paths)?;
        }
    }
    paths.retain(|path| names::attempt_of(path) == Some(attempt));
    Ok(paths)
}

fn note_domain(name: &str, configuration: &str, paths: &mut BTreeSet<String>) -> Result<()> {
    if Domain::rules_of(name).files == NamedFiles::Yes && configuration.contains("\"path\"") {
        let value = serde_json::from_str(configuration)
            .map_err(|e| Error::corrupt(format!("failed to parse domain {name}")).with_source(e))?;
        note_paths(&value, paths);
    }
    Ok(())
}

/// Every manifest of hidden files lists them in members named `path`. An inline index run has no file.
fn note_paths(value: &Value, paths: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) if !members.contains_key("inline") => {
            let path = members.get("path").and_then(Value::as_str);
            paths.extend(
                path.filter(|path| names::is_private(path))
                    .map(str::to_owned),
            );
            members
                .values()
                .for_each(|member| note_paths(member, paths));
        }
        Value::Array(items) => items.iter().for_each(|item| note_paths(item, paths)),
        _ => {}
    }
}

/// Whether a commit only adds files.
pub(crate) fn is_append(commit: &TableCommit) -> bool {
    commit.actions.iter().all(|action| {
        matches!(
            action,
            Action::CommitInfo(_) | Action::Add(_) | Action::Cdc(_)
        )
    })
}

/// Files that the actions of a commit name, with their deletion vectors.
pub(crate) fn files_named_by(actions: &[Action]) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    actions.iter().for_each(|a| note_action(&mut named, a));
    named
}

fn note_action(named: &mut BTreeSet<String>, action: &Action) {
    match action {
        Action::Add(add) => named.extend(add.named_files()),
        Action::Remove(remove) => named.extend(remove.to_add().named_files()),
        Action::Cdc(cdc) => named.extend(path::decode(&cdc.path).ok()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use tidegate_delta::actions::DomainMetadata;

    use super::*;

    #[test]
    fn paths_are_unescaped_and_other_text_is_not_a_path() {
        let json = r#"{"files": [{"path": "_tidegate\/state\/00000001-7-0.parquet",
            "batch": "_tidegate/state/00000001-7-1.parquet"}]}"#;
        let actions = [Action::Domain(DomainMetadata::set(Domain::State, json))];
        let attempt = names::parse_attempt("00000001-7").unwrap();
        assert_eq!(
            files_of_attempt(attempt, &actions).unwrap(),
            BTreeSet::from([names::state_file(attempt, 0)])
        );
    }
}
