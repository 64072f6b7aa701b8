//! Compares the tables of a pipeline with their source database, which may be in use.
//!
//! The source is read in key ranges, each in a short transaction. A table that differs from those rows may only be
//! behind, so it is compared again after the pipeline has passed them, without the keys that changed meanwhile. The
//! change feed omits a change that was undone in the same batch, so a key must differ in every one of several rounds.
//!
//! `schedule` runs comparisons within a pipeline, and records their results.

mod schedule;

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;
use tidegate_capture::mirror::split_member;
use tidegate_capture::{Address, CopyPlan, Lsn, Staged};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_query::compare::{Comparison, Difference, Join};
use tidegate_query::{QueryMemory, Rows};
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, Ticket};
use tidegate_rpc::v1;
use tidegate_stream::host::sleep;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::{StreamSpec, Target, is_merged};

pub(crate) use schedule::Schedule;

use crate::rows::{
    Columns, MemberEvents, Reader, Relation, RowFilter, events, explain_duplicate, filter_of,
    masked, row_filter,
};
use crate::spec::address;

const ROUNDS: usize = 3;
/// A round with more differences than this is final.
const TRACKED_MAX: usize = 10_000;
const LISTED_MAX: usize = 20;
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a table may take to catch up, in addition to two trigger intervals.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// A pipeline and its tables, in this process or behind an API.
#[async_trait]
pub trait Mirrored: Send + Sync {
    /// The pipeline's status.
    async fn status(&self) -> Result<v1::Pipeline>;
    /// A table's latest version and its spec.
    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)>;
    /// Rows or changes of a table.
    async fn rows(&self, ticket: Ticket) -> Result<Rows>;
    /// Runs the pipeline once, unless it is running.
    async fn run_if_stopped(&self) -> Result<()>;
}

/// The result for one table.
#[derive(Debug, Serialize)]
pub struct Verified {
    /// The target table.
    pub table: String,
    /// The source table, if the target merges several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// `equal`, `different`, `skipped` or `failed`.
    pub status: &'static str,
    /// Why it was skipped or failed, or what may explain its differences.
    pub reason: Option<String>,
    /// The counts, and the first differing keys.
    #[serde(flatten)]
    pub comparison: Comparison,
}

impl Verified {
    fn failed(table: &str, error: &Error) -> Self {
        Self::without_comparison(table, "failed", Failure::from(error).to_string())
    }

    fn without_comparison(table: &str, status: &'static str, reason: String) -> Self {
        Self {
            table: table.to_owned(),
            source: None,
            status,
            reason: Some(reason),
            comparison: Comparison::default(),
        }
    }
}

/// Compares tables with the database, over its own connections.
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

/// Keeps the differences whose keys an earlier round also had. Both rounds must list all of theirs.
fn confirm(comparison: &mut Comparison, earlier: &Comparison) {
    let key = |own: &Difference| serde_json::Value::from(own.key.clone()).to_string();
    let known: HashSet<_> = earlier.differences.iter().map(key).collect();
    comparison
        .differences
        .retain(|own| known.contains(&key(own)));
    let kinds = || comparison.differences.iter().map(|own| own.kind);
    let counts = ["missing", "extra", "different"]
        .map(|kind| kinds().filter(|own| *own == kind).count() as u64);
    [comparison.missing, comparison.extra, comparison.different] = counts;
}

impl Verifier<'_> {
    /// Compares one table or all, with one source or all. The failure of a table is in its result.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the source is not a database, `NOT_FOUND` for an unknown table, or an error of the pipeline.
    pub async fn verify(&self, only: Option<&str>, source: Option<&str>) -> Result<Vec<Verified>> {
        let address = address(self.spec)?;
        self.mirrored.run_if_stopped().await?;
        let mut results = Vec::new();
        for v1::PipelineTable { table, .. } in self.mirrored.status().await?.tables {
            let has_source = |own| self.spec.targets(own).iter().any(|own| own.name == table);
            if only.is_none_or(|own| own == table) && source.is_none_or(has_source) {
                let verified = Box::pin(self.verify_table(&address, &table, source)).await;
                results.extend(
                    verified.unwrap_or_else(|error| vec![Verified::failed(&table, &error)]),
                );
            }
        }
        if results.is_empty() {
            let source = source.map(|own| format!("with source {own}"));
            let wanted = only
                .map(str::to_owned)
                .into_iter()
                .chain(source)
                .reduce(|one, other| one + " " + &other);
            let (name, wanted) = (self.spec.name(), wanted.as_deref().unwrap_or("yet"));
            return Err(Error::new(
                Code::NotFound,
                format!("pipeline {name}: it has no table {wanted}"),
            ));
        }
        Ok(results)
    }

    /// A table's status, with the pipeline's error if it has none of its own.
    async fn status(&self, table: &str) -> Result<v1::PipelineTable> {
        let status = self.mirrored.status().await?;
        let mut own = status
            .tables
            .into_iter()
            .find(|own| own.table == table)
            .unwrap_or_default();
        own.error = own.error.or(status.error);
        Ok(own)
    }

    /// How far a table has followed its source; none during a copy.
    async fn position(&self, table: &str) -> Result<Option<i64>> {
        let own = self.status(table).await?;
        match own.error {
            Some(error) => Err((&Failure::from(error)).into()),
            None => Ok(own.source_position),
        }
    }

    /// One result, or one for each source of a merged table.
    async fn verify_table(
        &self,
        address: &Address,
        table: &str,
        only: Option<&str>,
    ) -> Result<Vec<Verified>> {
        let skipped = |reason: &str| {
            Ok(vec![Verified::without_comparison(
                table,
                "skipped",
                reason.to_owned(),
            )])
        };
        let tables = self.mirrored.status().await?.tables.into_iter();
        let names = tables.map(|own| (own.table, BTreeSet::new()));
        let spec = self.spec.clone().keeping_names(names);
        let stored = self.mirrored.describe(table).await;
        let is_merged = stored.as_ref().is_ok_and(|(_, own)| is_merged(&own.spec));
        let mut reader = Reader::open(address).await?;
        let catalog = reader
            .catalog(&spec, |own| own.name == table, is_merged)
            .await;
        reader.close().await;
        let mut relations = catalog?.relations;
        relations.retain(|name, _| {
            split_member(name)
                .1
                .zip(only)
                .is_none_or(|(own, only)| own == only)
        });
        let Some((target, _)) = relations.values().next() else {
            return skipped("its source no longer exists");
        };
        // One source may be the cause. Each source that differs reports the error when it waits for the mirror.
        let has_failed_source = is_merged && self.status(table).await?.error.is_some();
        if !has_failed_source && self.position(table).await?.is_none() {
            return skipped("it is being copied");
        }
        if let Some(setting) = filter_of(&stored?.1.spec, target) {
            return skipped(&format!(
                "its `{setting}` setting makes it differ from the source"
            ));
        }
        let mut results = Vec::new();
        for (name, (target, relation)) in relations {
            let source = split_member(&name).1;
            let verified = async {
                self.verify_source(address, &target, &relation?, source)
                    .await
            };
            results.push(Verified {
                source: source.map(str::to_owned),
                ..Box::pin(verified)
                    .await
                    .unwrap_or_else(|error| Verified::failed(table, &error))
            });
        }
        Ok(results)
    }

    async fn verify_source(
        &self,
        address: &Address,
        target: &Target,
        relation: &Relation,
        source: Option<&str>,
    ) -> Result<Verified> {
        let mut comparison = Comparison::default();
        for round in 0..ROUNDS {
            let next = Box::pin(self.round(address, target, relation, source)).await;
            let earlier = std::mem::replace(&mut comparison, next.map_err(explain_duplicate)?);
            if comparison.total() > TRACKED_MAX as u64 {
                break;
            }
            if round > 0 {
                confirm(&mut comparison, &earlier);
            }
            if comparison.total() == 0 {
                break;
            }
        }
        comparison.differences.truncate(LISTED_MAX);
        let is_explained = comparison.extra > 0 && target.defers_deletes();
        Ok(Verified {
            table: target.name.clone(),
            source: None,
            status: if comparison.total() == 0 {
                "equal"
            } else {
                "different"
            },
            reason: is_explained
                .then(|| "deletes reach a polled table at its next reconciliation".to_owned()),
            comparison,
        })
    }

    async fn round(
        &self,
        address: &Address,
        target: &Target,
        relation: &Relation,
        source: Option<&str>,
    ) -> Result<Comparison> {
        let table = &target.name;
        let (before, resolved) = self.mirrored.describe(table).await?;
        let member = source.map(|own| MemberEvents::of(own, &relation.layout, &resolved));
        let layout = member
            .as_ref()
            .map_or(&relation.layout, |own| &own.layout)
            .clone();
        let (columns, masks) = (
            Columns::of(&resolved, &layout)?,
            tidegate_apply::Masks::of(&resolved)?,
        );
        let filter = RowFilter::of(target, &relation.layout)?;
        let (files, goal) = self.export(address, relation, target).await?;
        let files = Arc::new(match member {
            Some(member) => member.convert_files(files).await?,
            None => files,
        });
        let compare = async |version, ignored| {
            let ticket = Ticket::Read(ReadTicket {
                table: table.clone(),
                version: Some(version),
                columns: Some(columns.stored.clone()),
                filter: row_filter(&resolved, source)?,
                ..ReadTicket::default()
            });
            let source = Rows::new(
                events::schema(&layout),
                events::read_all(Arc::clone(&files)),
            );
            let source = filter
                .iter()
                .fold(source, |rows, filter| filter.apply(rows));
            let join = Join {
                keys: columns.keys,
                columns: columns.source.len(),
                limit: TRACKED_MAX,
                ignored,
                memory: self.memory.clone(),
            };
            let stored = self.mirrored.rows(ticket).await?;
            join.run(
                stored,
                masked(source.select(&columns.source)?, masks.as_ref()),
                &mut |_| Ok(()),
            )
            .await
        };
        let first = compare(before, None).await?;
        if first.total() == 0 {
            return Ok(first);
        }
        self.catch_up(table, goal).await?;
        let (after, _) = self.mirrored.describe(table).await?;
        if after == before {
            return Ok(first);
        }
        let changed = self.changed_keys(table, (before, after), &columns).await?;
        compare(after, Some(changed)).await
    }

    /// The keys that changed between two versions, or the whole rows of a table without a key.
    async fn changed_keys(
        &self,
        table: &str,
        (before, after): (i64, i64),
        columns: &Columns,
    ) -> Result<Rows> {
        let ticket = Ticket::Changes(ChangesTicket {
            table: table.to_owned(),
            from_version: Some(before + 1),
            to_version: Some(after),
            ..ChangesTicket::default()
        });
        let width = if columns.keys == 0 {
            columns.stored.len()
        } else {
            columns.keys
        };
        self.mirrored
            .rows(ticket)
            .await?
            .select(&columns.stored[..width])
    }

    /// All rows of the source, and the position that a table must reach to have passed them.
    async fn export(
        &self,
        address: &Address,
        relation: &Relation,
        target: &Target,
    ) -> Result<(Vec<Staged>, i64)> {
        let plan = CopyPlan {
            start: Lsn(1),
            is_exact: !relation.has_ranges,
            rows_max: usize::MAX,
            directory: self.directory.clone(),
            ..CopyPlan::default()
        };
        let scan = Reader::open(address).await?.scan(relation, plan).await?;
        let (mut reader, files) = scan.export().await?;
        let reached = self.status(&target.name).await?.source_position;
        let goal = reader.position(target.poll.is_some(), reached).await?;
        reader.close().await;
        Ok((files, goal))
    }

    async fn catch_up(&self, table: &str, goal: i64) -> Result<()> {
        self.mirrored.run_if_stopped().await?;
        let limit = CATCH_UP_TIMEOUT + 2 * self.spec.trigger.interval;
        for _ in 0..limit.as_millis() / STATUS_INTERVAL.as_millis() {
            if self.position(table).await? >= Some(goal) {
                return Ok(());
            }
            sleep(STATUS_INTERVAL).await;
        }
        let message = format!("it did not catch up within {} s", limit.as_secs());
        Err(Error::new(Code::TimedOut, message))
    }
}
