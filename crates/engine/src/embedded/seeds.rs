//! Applies the events that start a keyed table from existing rows.

use std::path::PathBuf;

use tidegate_change::source::InputOrder;
use tidegate_change::{BatchResult, Result, TableSpec};
use tidegate_cluster::coordinator::Replacement;

use super::TableEngine;
use super::apply::{ApplyOptions, Submission};
use super::statements::check_spec;
use crate::input::SourceSet;

/// A Parquet file with the events of a [seed](InputOrder::Seed).
#[derive(Debug)]
pub struct SeedBatch {
    /// The file.
    pub path: PathBuf,
    /// The spec that the same commit gives the table, whose earlier rows it removes.
    pub replacement: Option<TableSpec>,
    /// What identifies the batch.
    pub options: ApplyOptions,
}

impl SeedBatch {
    /// Commits it. `tables` must come from [`TableEngine::as_one_statement`], because a job cannot replay a seed that passed it.
    ///
    /// # Errors
    /// Those of [`TableEngine::apply`].
    pub async fn apply(self, tables: &TableEngine, table: &str) -> Result<BatchResult> {
        let mut sources = SourceSet::default();
        sources.push("seed.parquet".to_owned(), self.path, None);
        let options = ApplyOptions {
            input_order: InputOrder::Seed,
            ..self.options
        };

        let submission =
            Submission::of_files(table, sources, options, &*tables.options.workers).await?;
        let mut batch = tables.identify(submission).await?;
        if let Some(spec) = self.replacement {
            check_spec(&spec)?;
            batch.request.replacement = Some(Box::new(Replacement::new(move |_| Ok(spec.clone()))));
        }
        tables.run(&batch).await
    }
}
