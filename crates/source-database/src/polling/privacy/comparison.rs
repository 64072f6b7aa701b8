//! Compares the clear columns of a changed source with the stored ones.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use tidegate_apply::{Guard, load_masks};
use tidegate_change::{Result, numbers};
use tidegate_privacy::identity::DistinctCounts;
use tidegate_privacy::polling::{
    self, ComparisonInputs, Evidence, SourceChange, Verdicts, add_evidence, event_column,
    is_crossed, texts,
};

use super::distinct::count_distinct;
use super::probe::Probe;
use super::watched::Watched;
use crate::mirrors::MirrorSession;
use crate::polling::{Polling, Source};
use crate::rows::{Stored, renamed};

/// The rows of a check that every poll repeats.
pub(super) const SAMPLE_ROWS: usize = 200;
/// The rows that a comparison of a whole source holds at a time.
const PROBE_ROWS: usize = 20_000;
/// DDL affects every row, so later probes are compared only for the columns about which these showed nothing.
const FULL_PROBES_MAX: usize = 50;
/// The same for a source without key ranges, where each probe may read the whole table.
const UNORDERED_PROBES_MAX: usize = 5;
/// The stored rows that one lookup reads.
const STORED_ROWS_MAX: usize = 1_000_000;

impl Polling {
    /// `counts` are the latest of the source's hidden columns.
    pub(super) async fn compare_columns(
        &mut self,
        session: &MirrorSession,
        watched: &Watched<'_>,
        counts: &DistinctCounts,
    ) -> Result<Verdicts> {
        let mut verdicts = Verdicts::default();
        if !watched.needs_comparison() && watched.recomputed.is_empty() {
            return Ok(verdicts);
        }
        let earlier = watched.earlier_counts();
        let mut emptied = polling::emptied(&earlier, counts);
        let mut totals = BTreeMap::new();
        if watched.has_table(session) {
            let source = Box::pin(watched.source(session)).await?;
            let stored = Stored::open(&self.host, &watched.target.name).await?;
            totals = Box::pin(self.read_evidence(watched, &source, &stored, &emptied)).await?;
            // The counts may be older than the change.
            if watched.needs_comparison() && totals.values().any(Evidence::is_mostly_replaced) {
                let counts =
                    count_distinct(&mut self.reader, watched.relation, &watched.hidden).await?;
                let latest = polling::emptied(&earlier, &counts);
                if latest.len() > emptied.len() {
                    emptied = latest;
                    totals =
                        Box::pin(self.read_evidence(watched, &source, &stored, &emptied)).await?;
                }
            }
        }
        for field in watched.recomputed.keys() {
            totals.entry(field.clone()).or_default();
        }
        let spec = session.resolved_spec(watched.target).await?.spec;
        let change = SourceChange {
            source: watched.name(),
            table: &watched.target.name,
            is_revised: watched.is_revised(),
            recomputed: &watched.recomputed,
            emptied: &emptied,
        };
        for (field, evidence) in totals {
            verdicts.add(&change, &spec, field, evidence);
        }
        Ok(verdicts)
    }

    async fn read_evidence(
        &mut self,
        watched: &Watched<'_>,
        source: &Source,
        stored: &Stored,
        emptied: &DistinctCounts,
    ) -> Result<BTreeMap<String, Evidence>> {
        // An incremental poll must not read the whole source each time.
        let is_sample = !watched.is_revised()
            && watched.recomputed.is_empty()
            && emptied.is_empty()
            && source.column.is_some()
            && !Guard::always_compares_rows(&stored.resolved.spec);
        let rows = if is_sample { SAMPLE_ROWS } else { PROBE_ROWS };
        let mut full_probes = if watched.relation.has_ranges {
            FULL_PROBES_MAX
        } else {
            UNORDERED_PROBES_MAX
        };
        let masks = load_masks(&stored.resolved)?;
        let mut totals = BTreeMap::<String, Evidence>::new();
        let inputs = ComparisonInputs {
            hidden: &watched.hidden,
            emptied,
            recomputed: &watched.recomputed,
            masks: masks.as_ref(),
        };
        let mut looked_up = BTreeSet::new();
        let mut undecided = Vec::<String>::new();
        let mut probes = Box::pin(self.start_probes(source, rows, None)).await?;
        loop {
            let probe = Box::pin(self.next_probe(source, &mut probes)).await?;
            if full_probes > 0 || has_values(&probe, &undecided)? {
                let mut compared = probe.compare(stored).await?;
                compared.counterparts.retain(|field, _| {
                    (watched.needs_comparison() || watched.recomputed.contains_key(field))
                        && (full_probes > 0 || undecided.contains(field))
                });
                add_evidence(&mut totals, &probe.rows, &compared, &inputs)?;
                for (field, total) in &mut totals {
                    if (total.is_mostly_replaced() || total.has_only_new_rows())
                        && looked_up.insert(field.clone())
                    {
                        let lookup = |field, values| has_most(stored, field, values);
                        total.is_crossed =
                            Box::pin(is_crossed(field, &probe.rows, &compared, &inputs, lookup))
                                .await?;
                    }
                }
            }
            let is_last_full_probe = full_probes == 1;
            full_probes = full_probes.saturating_sub(1);
            undecided = totals
                .iter()
                .filter(|(_, total)| total.is_undecided())
                .map(|(field, _)| field.clone())
                .collect();
            if is_sample || probes.has_ended || (full_probes == 0 && undecided.is_empty()) {
                self.finish_probes(probes);
                return Ok(totals);
            }
            if is_last_full_probe && source.transform.is_none() {
                let conditions = undecided.iter().map(|field| {
                    format!("length(concat({})) > 0", watched.relation.quoted(field).1)
                });
                let filter = Vec::from_iter(conditions).join(" OR ");
                self.finish_probes(probes);
                probes = Box::pin(self.start_probes(source, rows, Some(filter))).await?;
            }
        }
    }
}

/// Whether a stored column has most of several values.
async fn has_most(stored: &Stored, field: String, mut missing: HashSet<String>) -> Result<bool> {
    let count = missing.len();
    if count < 2 {
        return Ok(false);
    }
    let column = renamed(&stored.resolved.spec, &field).to_owned();
    let mut rows = stored.rows(vec![column], None)?;
    let is_decimal = numbers::has_decimals(rows.schema().field(0).data_type());
    let mut rows_read = 0;
    while rows_read < STORED_ROWS_MAX
        && let Some(batch) = rows.next_batch().await?
    {
        rows_read += batch.num_rows();
        // A decimal does not keep the source's spelling of a number.
        let mut shortest = HashSet::new();
        for value in texts(batch.column(0))?.iter().flatten() {
            missing.remove(value);
            if is_decimal {
                shortest.insert(numbers::shortest_text(value));
            }
        }
        missing.retain(|value| !is_decimal || !shortest.contains(&numbers::shortest_text(value)));
        if missing.len() * 2 < count {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_values(probe: &Probe, fields: &[String]) -> Result<bool> {
    for field in fields {
        if texts(event_column(&probe.rows, field)?)?
            .iter()
            .flatten()
            .any(|value| !value.is_empty())
        {
            return Ok(true);
        }
    }
    Ok(false)
}
