//! Compares the clear columns of a changed source with the stored ones.
//!
//! A column that has hidden values stops its table. One that the rows do not confirm warns, or stops a strict table.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_apply::{Guard, Masks};
use tidegate_change::{Result, TableSpec, Warning, WarningCode};

use super::crossed::is_crossed;
use super::distinct::{self, count_distinct};
use super::evidence::{Evidence, Premises, add_evidence};
use super::probe::{Probe, texts};
use super::watched::Watched;
use super::{Polling, Source};
use crate::mirrors::MirrorSession;
use crate::progress::identities::DistinctCounts;
use crate::rows::{Stored, renamed};

/// The rows of a check that every poll repeats.
pub(super) const SAMPLE_ROWS: usize = 200;
/// The rows that a comparison of a whole source holds at a time.
const PROBE_ROWS: usize = 20_000;
/// DDL affects every row, so later probes are compared only for the columns about which these showed nothing.
const FULL_PROBES_MAX: usize = 50;
/// The same for a source without key ranges, where each probe may read the whole table.
const UNORDERED_PROBES_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Verdicts {
    /// The fields that may have the values of a hidden one.
    pub(super) stopping: BTreeSet<String>,
    pub(super) warnings: Vec<Warning>,
}

impl Verdicts {
    fn add(
        &mut self,
        watched: &Watched<'_>,
        spec: &TableSpec,
        field: String,
        evidence: Evidence,
        emptied: &DistinctCounts,
    ) {
        let column = renamed(spec, &field);
        let is_revised = watched.is_revised();
        let mut is_leak = evidence.shows_leak(is_revised, emptied);
        let doubt = match watched.recomputed.get(&field) {
            Some(is_linked) => {
                is_leak |=
                    *is_linked && (evidence.is_mostly_replaced() || evidence.confirming == 0);
                // Equal values say nothing about what a function returns for later rows.
                Some("may have changed how it computes this column")
            }
            // Without a sign in the catalog, one row is an ordinary update, and an earlier answer still holds.
            None if !is_revised
                && ((evidence.replaced <= 1 && !is_leak) || spec.allows(column)) =>
            {
                return;
            }
            None if is_revised && evidence.has_moved_values() => {
                Some("was altered, and a hidden column now has some values of this column")
            }
            None => (evidence.is_mostly_replaced()
                || (evidence.has_only_new_rows() && !spec.allows(column)))
            .then_some("may have been altered, and too few unchanged values confirm this column"),
        };
        if is_leak || (doubt.is_some() && Guard::is_strict(spec)) {
            self.stopping.insert(field);
        } else if let Some(doubt) = doubt {
            let message = format!(
                "{} {doubt}, which is stored in clear text; if it now has hidden values, run `tidegate table hide {}` \
                 with --mask or --exclude; {}",
                watched.name(),
                watched.target.name,
                Guard::STRICT_HINT
            );
            self.warnings
                .push(Warning::new(WarningCode::NewClearColumn, message).in_column(column));
        }
    }
}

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
        let mut emptied = distinct::emptied(&earlier, counts);
        let mut totals = BTreeMap::new();
        if watched.has_table(session) {
            let source = Box::pin(watched.source(session)).await?;
            let stored = Stored::open(&self.host, &watched.target.name).await?;
            totals = Box::pin(self.read_evidence(watched, &source, &stored, &emptied)).await?;
            // The counts may be older than the change.
            if watched.needs_comparison() && totals.values().any(Evidence::is_mostly_replaced) {
                let counts =
                    count_distinct(&mut self.reader, watched.relation, &watched.hidden).await?;
                let latest = distinct::emptied(&earlier, &counts);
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
        for (field, evidence) in totals {
            verdicts.add(watched, &spec, field, evidence, &emptied);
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
            && !Guard::is_strict(&stored.resolved.spec);
        let rows = if is_sample { SAMPLE_ROWS } else { PROBE_ROWS };
        let mut full_probes = if watched.relation.has_ranges {
            FULL_PROBES_MAX
        } else {
            UNORDERED_PROBES_MAX
        };
        let masks = Masks::of(&stored.resolved)?;
        let mut totals = BTreeMap::<String, Evidence>::new();
        let premises = Premises {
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
                add_evidence(&mut totals, &probe, &compared, &premises)?;
                for (field, total) in &mut totals {
                    if (total.is_mostly_replaced() || total.has_only_new_rows())
                        && looked_up.insert(field.clone())
                    {
                        total.is_crossed = Box::pin(is_crossed(
                            field,
                            &probe,
                            &compared,
                            stored,
                            &watched.hidden,
                            masks.as_ref(),
                        ))
                        .await?;
                    }
                }
            }
            let is_last_full_probe = full_probes == 1;
            full_probes = full_probes.saturating_sub(1);
            undecided = totals
                .iter()
                .filter(|(_, total)| total.confirming + total.replaced == 0)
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

fn has_values(probe: &Probe, fields: &[String]) -> Result<bool> {
    for field in fields {
        if texts(probe.column(field)?)?
            .iter()
            .flatten()
            .any(|value| !value.is_empty())
        {
            return Ok(true);
        }
    }
    Ok(false)
}
