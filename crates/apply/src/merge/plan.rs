//! What all phases of a batch agree on: the table as the batch sees it, what is read of the sources, and
//! what is merged.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::sequence::{SequenceBytes, SequenceEncoder};
use tidegate_change::spec::{FeedMode, TableMode};
use tidegate_change::{Error, Result, SecretPlace};
use tidegate_delta::TableDefinition;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_index::IndexManifest;
use tidegate_merge::{MergeContext, MergeMode, MergeRules, SourceTruncates};
use tidegate_privacy::masks::Masks;

use crate::read::row_order::RowNumbering;
use crate::read::settle::{Settled, known_or_empty};
use crate::read::tie_plan::TiePlan;
use crate::table::TableView;
use crate::table::context::JobTable;
use crate::table::progress::{SOURCE_TRUNCATES, sequence_from_json, sequence_to_json};
use crate::table::timing::SourceTimes;

/// What the merge of a batch needs to know, beside events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MergePlan {
    /// What reading came to.
    pub settled: Settled,
    /// The purge horizon, as JSON (R-G4).
    pub horizon: Value,
    /// The manifest of the index, if it was rebuilt for the batch; tasks look keys up in it.
    pub rebuilt_index: Option<IndexManifest>,
}

/// A table opened for the phases of one node.
#[derive(Clone, Debug)]
pub(crate) struct BatchTable {
    pub(crate) view: Arc<TableView>,
    /// What the commit says of schema and spec.
    pub(crate) definition: Vec<Action>,
}

impl BatchTable {
    /// Opens the table by the settled spec, with a rebuilt index if there is one. `writer` keeps the file names of tasks
    /// apart.
    ///
    /// # Errors
    /// `INVALID_ALTER` and `INVALID_SPEC` for columns that the table cannot take, `CORRUPT` when a domain of
    /// the table contradicts the spec.
    pub(crate) fn open(
        context: &JobTable,
        settled: &Settled,
        rebuilt: Option<IndexManifest>,
        writer: u32,
    ) -> Result<Self> {
        let resolved = &settled.resolved;
        let definition = TableDefinition::evolve(resolved, &context.snapshot)?;
        let mut layout = known_or_empty(resolved, resolved.layout())?;
        layout.authors_future_columns = settled.authors_future_columns;
        let mut view = TableView::open(
            &context.root,
            &context.snapshot,
            definition.schema()?,
            (resolved.clone(), layout),
            context.attempt_of(writer)?,
        )?;
        if let Some(manifest) = rebuilt {
            view.use_index(manifest);
        }
        Ok(Self {
            view: Arc::new(view),
            definition: definition.changes_from(&context.snapshot),
        })
    }
}

impl MergePlan {
    /// Adds what the table knows to what reading came to.
    ///
    /// # Errors
    /// `CORRUPT` if the purge horizon is no sequence of the table.
    pub(crate) fn new(
        table: &BatchTable,
        settled: Settled,
        horizon: Option<SequenceBytes>,
    ) -> Result<Self> {
        Ok(Self {
            settled,
            horizon: sequence_to_json(&table.view.encoder, horizon.as_ref())?,
            rebuilt_index: (table.view.has_own_index).then(|| table.view.index.manifest().clone()),
        })
    }
}

/// Numbers of the batch that hold for all its events.
#[derive(Clone, Debug)]
pub(crate) struct Numbers {
    /// Greatest purged delete.
    pub horizon: Option<SequenceBytes>,
    /// Truncates of earlier batches.
    pub truncates: Vec<SequenceBytes>,
    /// Truncates of this one that are not among them, ascending.
    pub new_truncates: Vec<SequenceBytes>,
    /// The truncates of single source tables.
    pub source_truncates: BTreeMap<String, SourceTruncates>,
    /// Greatest truncate of this one.
    pub max_truncate: Option<SequenceBytes>,
    /// Commit times of truncates in microseconds, for SCD 2 tables with timestamp bounds.
    pub truncate_times: BTreeMap<SequenceBytes, i64>,
    /// How ties are broken.
    pub ties: TiePlan,
    /// How the rows of an append table get their order.
    pub numbering: Option<RowNumbering>,
    /// The source times after the batch.
    pub times: SourceTimes,
    /// The sequence of the batch's rows if it is a snapshot.
    pub snapshot: Option<SequenceBytes>,
    /// Whether that snapshot replaces an earlier one of its version (R-P9).
    pub is_correction: bool,
}

impl Numbers {
    pub(crate) fn new(table: &TableView, plan: &MergePlan) -> Result<Self> {
        let encoder = &table.encoder;
        let stored = &table.progress.truncates;
        let truncates = sequences(encoder, stored.iter().cloned())?;
        let own = plan.settled.truncates.iter();
        let own = own.map(|text| serde_json::from_str(text).unwrap_or_default());
        let mut own = sequences(encoder, own)?;
        own.sort();
        own.dedup();
        let (times, truncate_times) = source_times(table, &plan.settled)?;
        let source_truncates = source_truncates(table, &plan.settled)?;
        let of_sources = source_truncates.values().filter_map(|own| own.new.last());
        Ok(Self {
            horizon: sequence_from_json(encoder, &plan.horizon)?,
            truncate_times,
            ties: plan.settled.ties.clone(),
            numbering: plan.settled.numbering,
            times,
            snapshot: sequence_from_json(encoder, &plan.settled.snapshot)?,
            is_correction: plan.settled.is_correction,
            max_truncate: of_sources.chain(own.last()).max().cloned(),
            source_truncates,
            new_truncates: own
                .into_iter()
                .filter(|sequence| !truncates.contains(sequence))
                .collect(),
            truncates,
        })
    }

    /// The rules of the merge.
    pub(crate) fn rules(&self, table: &TableView) -> Result<Arc<MergeRules>> {
        self.own_rules(table).map(Arc::new)
    }

    /// The same, to be adjusted.
    pub(crate) fn own_rules(&self, table: &TableView) -> Result<MergeRules> {
        let mut spec = Cow::Borrowed(&table.resolved.spec);
        // Without stored rows a batch can only insert, which needs no change files (R-C8).
        if spec.change_data_feed == FeedMode::True && table.snapshot.files.is_empty() {
            spec.to_mut().change_data_feed = FeedMode::Inferred;
        }
        let layout =
            Masks::with_masked_defaults(&table.resolved, &table.layout, SecretPlace::read)?;
        MergeRules::new(&layout, &spec, self.context(table))
    }

    /// The rules for rows that only a truncate reaches. An append table gets a truncate only from a second snapshot of
    /// its source, which replaces its older rows. Its key lacks the source table, so it needs rules for each `source`.
    pub(crate) fn sweep_rules(
        &self,
        table: &TableView,
        source: Option<&str>,
    ) -> Result<MergeRules> {
        let mut spec = table.resolved.spec.clone();
        if spec.mode == TableMode::Append {
            spec.mode = TableMode::Cdc;
        }
        let layout =
            Masks::with_masked_defaults(&table.resolved, &table.layout, SecretPlace::read)?;
        let mut context = self.context(table);
        if let Some(own) = source.and_then(|source| self.source_truncates.get(source)) {
            context.new_truncates.clone_from(&own.new);
        }
        MergeRules::new(&layout, &spec, context)
    }

    /// What the table remembers, and the batch's clock.
    pub(crate) fn context(&self, table: &TableView) -> MergeContext {
        MergeContext {
            truncates: self.truncates.clone(),
            new_truncates: self.new_truncates.clone(),
            source_truncates: self.source_truncates.clone(),
            horizon: self.horizon.clone(),
            now_ms: table.now_ms,
            input_order: self.ties.order,
            tie_checks: self.ties.checks,
            event_columns: self.ties.event_columns.clone(),
        }
    }

    /// The truncates of the whole table that it remembers.
    pub(crate) fn remembered(&self, table: &TableView, mode: MergeMode) -> Result<Vec<Value>> {
        remembered(
            table,
            mode,
            self.truncates.iter().chain(&self.new_truncates),
        )
    }

    /// The source tables that this batch truncates.
    pub(crate) fn truncated_sources(&self) -> impl Iterator<Item = &String> {
        let sources = self.source_truncates.iter();
        sources.filter_map(|(name, own)| (!own.new.is_empty()).then_some(name))
    }

    /// The action that stores the truncates of single source tables, if the batch has any.
    pub(crate) fn store_source_truncates(
        &self,
        table: &TableView,
        mode: MergeMode,
    ) -> Result<Option<Action>> {
        if self.truncated_sources().next().is_none()
            || matches!(mode, MergeMode::First | MergeMode::Once)
        {
            return Ok(None);
        }
        let mut stored = BTreeMap::new();
        for (name, own) in &self.source_truncates {
            stored.insert(
                name,
                remembered(table, mode, own.earlier.iter().chain(&own.new))?,
            );
        }
        let domain = DomainMetadata::of(SOURCE_TRUNCATES, &stored)?;
        Ok(Some(Action::Domain(domain)))
    }
}

/// The truncates to remember: the greatest with hard deletes, all with soft ones (R-X3).
fn remembered<'a>(
    table: &TableView,
    mode: MergeMode,
    all: impl Iterator<Item = &'a SequenceBytes>,
) -> Result<Vec<Value>> {
    let mut all: Vec<&SequenceBytes> = all.collect();
    all.sort();
    match mode {
        MergeMode::First | MergeMode::Once => all.clear(),
        MergeMode::Last if table.layout.history.is_some() => {}
        MergeMode::Last => all = all.last().copied().into_iter().collect(),
        MergeMode::Flagged => {}
    }
    all.into_iter()
        .map(|sequence| sequence_to_json(&table.encoder, Some(sequence)))
        .collect()
}

/// The stored truncates of single source tables, and those that a batch adds.
fn source_truncates(
    table: &TableView,
    settled: &Settled,
) -> Result<BTreeMap<String, SourceTruncates>> {
    let stored: BTreeMap<String, Vec<Value>> = table.snapshot.domain(SOURCE_TRUNCATES)?;
    let mut all = BTreeMap::<String, SourceTruncates>::new();
    for (name, values) in stored {
        all.entry(name).or_default().earlier = sequences(&table.encoder, values.into_iter())?;
    }
    for (name, text) in &settled.source_truncates {
        let own = all.entry(name.clone()).or_default();
        let sequence = sequence_from_json(&table.encoder, &parse_truncate(text)?)?;
        own.new
            .extend(sequence.filter(|new| !own.earlier.contains(new)));
        own.new.sort();
    }
    Ok(all)
}

fn parse_truncate(text: &str) -> Result<Value> {
    serde_json::from_str(text)
        .map_err(|e| Error::corrupt("invalid sequence of a truncate").with_source(e))
}

/// The source times after a batch, and the commit time of each truncate.
fn source_times(
    table: &TableView,
    settled: &Settled,
) -> Result<(SourceTimes, BTreeMap<SequenceBytes, i64>)> {
    let (mut times, own) = (table.progress.times.clone(), &settled.counts.timing);
    let mut by_sequence = BTreeMap::new();
    if table.layout.has_commit_times() {
        // The truncate of a snapshot has no event of its own.
        let snapshot = own
            .copied
            .unwrap_or_else(|| times.snapshot_time(table.now_ms));
        let stated = times.truncates.iter().chain(&own.times.truncates);
        for (text, time) in stated.chain(settled.truncates.iter().map(|text| (text, &snapshot))) {
            if let Some(sequence) = sequence_from_json(&table.encoder, &parse_truncate(text)?)? {
                by_sequence.entry(sequence).or_insert(*time);
            }
        }
    }
    times.latest = times.latest.max(own.times.latest);
    for (sequence, time) in &by_sequence {
        let text = sequence_to_json(&table.encoder, Some(sequence))?.to_string();
        times.truncates.insert(text, *time);
    }
    Ok((times, by_sequence))
}

fn sequences(
    encoder: &SequenceEncoder,
    values: impl Iterator<Item = Value>,
) -> Result<Vec<SequenceBytes>> {
    let one = |value| sequence_from_json(encoder, &value).transpose();
    values.filter_map(one).collect()
}
