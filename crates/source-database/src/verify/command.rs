//! Verifies a pipeline on request. The stored state of each source table decides whether it is compared.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::Serialize;
use tidegate_change::quoting::shell_option;
use tidegate_change::{Code, Error, Result};
use tidegate_query::QueryMemory;
use tidegate_query::compare::Comparison;
use tidegate_rpc::time::timestamp_ms;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::run::Failure;
use tidegate_stream::spec::StreamSpec;

use super::comparer::{Compared, Comparer, Extent, Mirrored};
use super::database::Database;
use super::repairs::check_removal;
use crate::progress::{HasDatabaseTable, Verification};
use crate::rows::removed_rows;
use crate::spec::address;

const LISTED_MAX: usize = 20;

/// The result for one table.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// The target table.
    pub table: String,
    /// The source table, if the target merges several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// `equal`, `different`, `skipped` or `failed`.
    pub status: &'static str,
    /// The state of the source table.
    pub state: String,
    /// Why it was skipped or failed, or what may explain its differences.
    pub reason: Option<String>,
    /// The command, SQL or edit that ends the failure or the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The source's rows that were left out because their keys are erased.
    pub erased: u64,
    /// Whether it failed because the mirror no longer follows the source, which no retry changes.
    #[serde(skip)]
    pub is_stale: bool,
    /// The rows that the table would lose in a repair.
    #[serde(skip)]
    pub removed: u64,
    /// The counts, and the first differing keys.
    #[serde(flatten)]
    pub comparison: Comparison,
}

impl Verified {
    /// Checks that the pipeline file allows a repair of these differences.
    ///
    /// # Errors
    /// `TOO_MANY_DELETES` if it would exceed `verify.max_delete_fraction`.
    pub fn check_repair(&self, spec: &StreamSpec) -> Result<()> {
        let counts = &self.comparison;
        let rows = counts.equal + counts.extra + counts.different;
        let limit = spec.verify.unwrap_or_default().delete_fraction_max();
        check_removal(limit, self.removed, rows).map_err(|error| {
            let source = self
                .source
                .as_ref()
                .map(|source| format!(" {}", shell_option("--source", source)));
            error.with_hint(format!(
                "if the source is right, run `tidegate pipeline recopy {} --table {}{}`",
                spec.name(),
                self.table,
                source.unwrap_or_default()
            ))
        })
    }

    fn uncompared(status: &'static str, reason: &str, remedy: &str) -> Self {
        Self {
            status,
            reason: Some(reason.to_owned()),
            remedy: (!remedy.is_empty()).then(|| remedy.to_owned()),
            ..Self::default()
        }
    }

    fn failed(failure: &Failure) -> Self {
        Self {
            is_stale: failure.code == Code::SourceNotReady.to_string(),
            ..Self::uncompared("failed", &failure.to_string(), &failure.hint)
        }
    }

    /// The result for a source table whose state rules out a comparison.
    fn of_state(source: &v1::PipelineSourceTable) -> Option<Self> {
        let status = match source.state.as_str() {
            "following" | "comparing" => return None,
            "failed" => "failed",
            _ if source.is_stale => "failed",
            _ => "skipped",
        };
        Some(Self {
            is_stale: source.is_stale,
            ..Self::uncompared(status, &source.reason, &source.remedy)
        })
    }

    fn of_comparison(compared: Compared) -> Self {
        if let Some(reason) = compared.skipped {
            return Self::uncompared("skipped", &reason, "");
        }
        let mut comparison = compared.comparison;
        comparison.differences.truncate(LISTED_MAX);
        let is_explained = comparison.extra > 0 && compared.defers_deletes;
        Self {
            status: if comparison.total() == 0 {
                "equal"
            } else {
                "different"
            },
            reason: is_explained
                .then(|| "deletes reach a polled table at its next reconciliation".to_owned()),
            erased: compared.erased,
            removed: removed_rows(!compared.is_multiset, comparison.extra, comparison.missing),
            comparison,
            ..Self::default()
        }
    }
}

/// Compares tables with the database, over its own connection.
pub struct Verifier<'a> {
    /// The pipeline file.
    pub spec: &'a StreamSpec,
    /// The pipeline's tables.
    pub mirrored: &'a dyn Mirrored,
    /// The memory for sorting. More rows spill to disk.
    pub memory: QueryMemory,
    /// Where to keep the source's rows.
    pub directory: PathBuf,
}

impl std::fmt::Debug for Verifier<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl Verifier<'_> {
    /// Compares one table or all, with one source or all. The failure of a table is in its result.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the source is not a database, or `NOT_FOUND` for an unknown table.
    pub async fn verify(
        &self,
        status: &v1::Pipeline,
        table: Option<&str>,
        source: Option<&str>,
    ) -> Result<Vec<Verified>> {
        let names = Vec::from_iter(
            status
                .tables
                .iter()
                .map(|known| (known.table.clone(), BTreeSet::new())),
        );
        let spec = self.spec.clone().keeping_names(names);
        let mut comparer = Comparer {
            spec: &spec,
            mirrored: self.mirrored,
            database: Database::new(address(&spec)?),
            memory: self.memory.clone(),
            directory: self.directory.clone(),
        };
        let mut sources = status.source_tables.clone();
        if sources.is_empty() && !status.tables.is_empty() {
            let message = format!(
                "pipeline {}: it has not recorded the states of its tables",
                spec.name()
            );
            return Err(Error::new(Code::SourceNotReady, message)
                .with_hint("let it run, and then verify again"));
        }
        sources.retain(|known| {
            table.is_none_or(|table| table == known.table)
                && source.is_none_or(|source| source == known.source)
        });
        sources.sort_by(|left, right| left.table.cmp(&right.table));
        let mut results = Vec::new();
        for of_table in Vec::from_iter(sources.chunk_by(|left, right| left.table == right.table)) {
            for known in of_table {
                results.push(Box::pin(verify_source(&mut comparer, known, of_table.len())).await);
            }
        }
        comparer.database.close().await;
        if results.is_empty() {
            let wanted = table
                .map(str::to_owned)
                .into_iter()
                .chain(source.map(|source| format!("with source {source}")));
            let wanted = wanted.reduce(|table, source| format!("{table} {source}"));
            let message = format!(
                "pipeline {}: it has no table {}",
                spec.name(),
                wanted.as_deref().unwrap_or("yet")
            );
            return Err(Error::new(Code::NotFound, message));
        }
        Ok(results)
    }

    /// Reads [`Mirrored::position`] from a pipeline's status.
    ///
    /// # Errors
    /// The error of the table or the pipeline, or `SOURCE_NOT_READY` if the source is no longer followed.
    pub fn position_in(status: &v1::Pipeline, table: &str, source: &str) -> Result<Option<i64>> {
        let mut states = status.source_tables.iter();
        let state = states.find(|known| known.table == table && known.source == source);
        if let Some(state) = state.filter(|state| {
            matches!(
                state.state.as_str(),
                "not_followed" | "excluded" | "retired"
            )
        }) {
            return Err(Error::new(Code::SourceNotReady, state.reason.clone())
                .with_hint(state.remedy.clone()));
        }
        let Some(known) = status.tables.iter().find(|known| known.table == table) else {
            return Err(Error::new(
                Code::NotFound,
                "the pipeline no longer has the table",
            ));
        };
        // A stale source of a merged table does not hold back the others.
        let is_stale = known.state.as_deref() == Some(StateKind::NotFollowed.name());
        match known
            .error
            .as_ref()
            .filter(|_| !is_stale)
            .or(status.error.as_ref())
        {
            Some(error) => Err((&Failure::from(error.clone())).into()),
            None => Ok(known.source_position),
        }
    }

    /// The tables whose stored difference or failure the results refute. A result that the pipeline stored between
    /// the two statuses may be later than these, so it stays.
    #[must_use]
    pub fn refuted(
        results: &[Verified],
        before: &v1::Pipeline,
        after: &v1::Pipeline,
    ) -> Vec<String> {
        let earlier = problem_times(before);
        let mut problems = problem_times(after);
        problems.retain(|table, time_ms| earlier.get(table) == Some(&*time_ms));
        let mut equal = BTreeMap::<&str, usize>::new();
        for result in results.iter().filter(|result| result.status == "equal") {
            *equal.entry(&result.table).or_default() += 1;
        }
        // One tenant proves nothing about the others.
        let mut expected = BTreeMap::<&str, usize>::new();
        for source in &before.source_tables {
            let is_skipped =
                Verified::of_state(source).is_some_and(|result| result.status == "skipped");
            if !is_skipped || source.state == StateKind::Copying.name() {
                *expected.entry(&source.table).or_default() += 1;
            }
        }
        equal
            .into_iter()
            .filter(|(table, count)| {
                problems.contains_key(table) && expected.get(table) == Some(count)
            })
            .map(|(table, _)| table.to_owned())
            .collect()
    }

    /// Stores that tables were just found equal.
    ///
    /// # Errors
    /// `NOT_FOUND` if one has no source in a database. Nothing is stored then.
    pub fn record_equal(checkpoint: &mut Checkpoint, tables: &[String], now_ms: i64) -> Result<()> {
        for table in tables {
            if !checkpoint.tables.contains_key(table) || checkpoint.state_of(table).is_none() {
                let message = format!("the pipeline mirrors no table {table}");
                return Err(Error::new(Code::NotFound, message));
            }
        }
        for table in tables {
            let progress = checkpoint.table_mut(table).database_mut();
            progress.verification = Some(Verification {
                time_ms: now_ms,
                status: "equal".to_owned(),
                ..Verification::default()
            });
            progress.verify.equal_ms = Some(now_ms);
            progress.verify.pass = None;
            progress.verify.follows_repair = false;
            progress.verify.may_be_archive = false;
        }
        Ok(())
    }

    /// Makes the next run of a mirror verify one table or all, at once and without a budget.
    ///
    /// # Errors
    /// `NOT_FOUND` for an unknown table, or `SOURCE_NOT_READY` if no such table follows a database.
    pub fn request(checkpoint: &mut Checkpoint, table: Option<&str>) -> Result<()> {
        let mut tables = match table {
            Some(table) if checkpoint.tables.contains_key(table) => vec![table.to_owned()],
            Some(table) => {
                return Err(Error::new(
                    Code::NotFound,
                    format!("the pipeline has no table {table}"),
                ));
            }
            None => checkpoint.tables.keys().cloned().collect(),
        };
        tables.retain(|table| checkpoint.state_of(table).is_some_and(StateKind::is_active));
        if tables.is_empty() {
            let error = Error::new(
                Code::SourceNotReady,
                "only a table that follows a database can be verified",
            );
            return Err(error.with_hint("`tidegate pipeline status` shows the state of each table"));
        }
        for table in tables {
            let state = &mut checkpoint.table_mut(&table).database_mut().verify;
            state.is_requested = true;
            state.pass = None;
        }
        Ok(())
    }
}

/// The tables whose latest verification found a difference or failed, each with its time.
fn problem_times(status: &v1::Pipeline) -> BTreeMap<&str, Option<i64>> {
    let problems = status.tables.iter().filter_map(|table| {
        let latest = table.verification.as_ref()?;
        let time_ms = latest.finished_at.as_ref().map(timestamp_ms);
        matches!(latest.status.as_str(), "different" | "failed")
            .then_some((table.table.as_str(), time_ms))
    });
    problems.collect()
}

/// `count` is the number of results for the same table.
async fn verify_source(
    comparer: &mut Comparer<'_>,
    source: &v1::PipelineSourceTable,
    count: usize,
) -> Verified {
    let verified = match Verified::of_state(source) {
        Some(verified) => verified,
        None => {
            match Box::pin(comparer.compare(&source.table, &source.source, Extent::All)).await {
                Ok(compared) => Verified::of_comparison(compared),
                Err(error) => Verified::failed(&Failure::from(&error)),
            }
        }
    };
    // The table of a source that was never followed does not exist.
    let names_source = count > 1
        || comparer
            .mirrored
            .describe(&source.table)
            .await
            .is_ok_and(|(_, stored)| stored.spec.is_merged());
    Verified {
        table: source.table.clone(),
        source: names_source.then(|| source.source.clone()),
        state: source.state.clone(),
        ..verified
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stale_or_failed_source_fails_without_a_comparison() {
        let status = |kind: StateKind, is_stale| {
            let source = v1::PipelineSourceTable {
                state: kind.name().to_owned(),
                is_stale,
                ..v1::PipelineSourceTable::default()
            };
            Verified::of_state(&source).map(|verified| verified.status)
        };
        assert_eq!(status(StateKind::Following, false), None);
        assert_eq!(status(StateKind::Comparing, false), None);
        assert_eq!(status(StateKind::Failed, false), Some("failed"));
        assert_eq!(status(StateKind::NotFollowed, true), Some("failed"));
        for kind in [
            StateKind::NotFollowed,
            StateKind::Excluded,
            StateKind::Retired,
            StateKind::Copying,
        ] {
            assert_eq!(status(kind, false), Some("skipped"));
        }
    }
}
