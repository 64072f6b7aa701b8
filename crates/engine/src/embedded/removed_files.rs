//! Finds the applied files of which a table has no row any more.
//!
//! A dry run shows that: it would insert rows, and meet none. Usually no file is affected, so one dry run covers all of them,
//! and only a group that would insert rows is halved. An append table has each file's tag in its keys, so its files need a dry
//! run only if that tag is gone. Erased records are never inserted, so an erasure does not count.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_apply::{SourceFile, stored_tags};
use tidegate_change::{Code, Counters, Digest, Kind, Result};
use tidegate_cluster::WriterContext;
use tidegate_delta::{TableRoot, TableSnapshot};

use super::TableEngine;
use super::apply::{ApplyOptions, Submission, identify_batch};
use crate::input::SourceSet;

pub(super) struct RemovalSearch<'a> {
    pub(super) tables: &'a TableEngine,
    pub(super) table: &'a str,
    pub(super) root: &'a TableRoot,
    pub(super) snapshot: &'a TableSnapshot,
}

impl RemovalSearch<'_> {
    /// The numbers of those files whose rows are all gone.
    pub(super) async fn among(
        &self,
        mut files: Vec<(usize, SourceFile)>,
    ) -> Result<BTreeSet<usize>> {
        let tags = files
            .iter()
            .filter_map(|(_, file)| file.admission.tag)
            .collect();
        let stored = stored_tags(self.root, self.snapshot, &tags).await?;
        files.retain(|(_, file)| file.admission.tag.is_none_or(|tag| !stored.contains(&tag)));

        let (mut removed, mut groups) = (BTreeSet::new(), vec![files.as_slice()]);
        while let Some(group) = groups.pop() {
            let counters = Box::pin(self.dry_run(group)).await?;
            let met = counters.updated + counters.unchanged + counters.deleted;
            let is_appended = group.iter().any(|(_, file)| file.admission.tag.is_some());
            match group {
                _ if counters.inserted == 0 => {}
                [(number, _)] if met == 0 && !(is_appended && counters.duplicates > 0) => {
                    _ = removed.insert(*number);
                }
                [_] => {}
                _ => groups.extend(<[_; 2]>::from(group.split_at(group.len() / 2))),
            }
        }
        Ok(removed)
    }

    /// What the files would do. It is nothing if the table would not take them any more, which proves no deletion.
    async fn dry_run(&self, files: &[(usize, SourceFile)]) -> Result<Counters> {
        if files.is_empty() {
            return Ok(Counters::default());
        }
        let mut sources = SourceSet::default();
        sources
            .files
            .extend(files.iter().map(|(_, file)| file.clone()));
        let submission = Submission {
            table: self.table.to_owned(),
            sources,
            input_digest: Digest::of(&[]),
            offsets: BTreeMap::new(),
            options: ApplyOptions {
                force: true,
                dry_run: true,
                ..ApplyOptions::default()
            },
        };

        // It is no part of the job that submits the batch.
        let tables = self.tables.with_context(WriterContext::default());
        match tables
            .run(&identify_batch(&tables, submission).await?)
            .await
        {
            Ok(result) => Ok(result.counters),
            Err(error)
                if error.kind() == Kind::Invalid
                    || matches!(error.code(), Code::TableWouldDiffer | Code::Resnapshot) =>
            {
                tracing::debug!(table = self.table, %error, "failed to look for the rows of applied files");
                Ok(Counters::default())
            }
            Err(error) => Err(error),
        }
    }
}
