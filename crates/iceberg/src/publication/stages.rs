//! Keeps compactions apart from the batches around them. Incremental readers skip a `replace` snapshot, and stop at one
//! that has both kinds of change.

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::DeltaLog;
use tidegate_delta::actions::Action;

const CONCURRENT_READS: usize = 16;

/// The versions that one snapshot covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stage {
    pub(super) last: TableVersion,
    /// Whether they change files, but no row.
    pub(super) is_rewrite: bool,
}

/// Whether a commit only moves rows; none if it changes no file.
fn is_rewrite(actions: &[Action]) -> Option<bool> {
    let changes = actions.iter().filter_map(|action| match action {
        Action::Add(file) => Some(file.data_change),
        Action::Remove(file) => Some(file.data_change),
        _ => None,
    });
    changes.max().map(|changes_rows| !changes_rows)
}

/// The stages of the versions after `published`, given [`is_rewrite`] of each. Pure.
fn divide(published: TableVersion, commits: &[Option<bool>]) -> Vec<Stage> {
    let (mut stages, mut open, mut last) = (Vec::new(), None, published);
    for commit in commits {
        if let Some(is_rewrite) = open.filter(|open| *commit == Some(!open)) {
            stages.push(Stage { last, is_rewrite });
        }
        (open, last) = (commit.or(open), last.next());
    }
    stages.push(Stage {
        last,
        is_rewrite: open == Some(true),
    });
    stages
}

/// The stages from one version to a later one; none if a commit between them has expired.
pub(super) async fn between(
    log: &DeltaLog,
    published: TableVersion,
    head: TableVersion,
) -> Result<Option<Vec<Stage>>> {
    let read = |version| async move {
        let commit = log.read_commit_if_there(TableVersion(version)).await?;
        Result::Ok(commit.map(|commit| is_rewrite(&commit.actions)))
    };
    let reads = stream::iter(published.0 + 1..=head.0)
        .map(read)
        .buffered(CONCURRENT_READS);
    let commits: Vec<_> = reads.boxed().try_collect().await?;
    let commits: Option<Vec<_>> = commits.into_iter().collect();
    Ok(commits.map(|commits| divide(published, &commits)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_has_one_kind_of_change_and_the_commits_without_files_after_it() {
        let (batch, compaction) = (Some(false), Some(true));
        let stages = divide(
            TableVersion(10),
            &[
                None, batch, batch, None, compaction, compaction, batch, None,
            ],
        );
        let stages = Vec::from_iter(stages.iter().map(|stage| (stage.last.0, stage.is_rewrite)));
        assert_eq!(stages, [(14, false), (16, true), (18, false)]);
    }
}
