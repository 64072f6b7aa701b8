//! Follows the actions of foreign keys that the log lacks, within the batch of the change that caused them.
//!
//! The log has the parent's old values. The child's rows with those values, stored or in this batch, are read from the
//! database again by their key, and their own children likewise. Where the rows cannot be found that way, the whole
//! table is compared. If its settings rule that out too, it is halted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use arrow::array::RecordBatch;
use futures::TryStreamExt;
use tidegate_change::{Result, WarningCode};

use super::batch::{TableShare, not_visible};
use super::driver::Driver;
use super::source::{Database, SourceTable, Span, Tracking};
use super::state::Mirror;
use super::target::{Checkpoint, Status, Tables};
use crate::rows::references::{Matcher, VALUES_MAX, tuples};
use crate::{Chunks, CopyPlan, Layout, Lsn, Rank, Reference, RowsWith, Scope, Tuple};

/// The rows of a table that refer to some values.
#[derive(Clone, Debug)]
struct Probe {
    table: String,
    reference: Reference,
    values: BTreeSet<Tuple>,
    /// Whether only the events of the batch are searched.
    is_repeat: bool,
}

#[derive(Default)]
pub(super) struct Cascades {
    /// A read is ahead of the stream, which may still deliver children of the rows that it removed. So a probe is
    /// repeated until the stream has passed this position, and until a running comparison is committed.
    recent: Vec<(Lsn, Probe)>,
    /// Before this position, a table may lack rows that no recent probe remembers.
    blind_until: BTreeMap<String, Lsn>,
    /// The tables and codes that this run has warned of.
    warned: BTreeSet<(String, String)>,
}

/// What became of the rows that a probe looks for.
enum ProbeOutcome {
    /// The table's part of the batch corrects them.
    Followed,
    /// The table need not change. The source's rows were not read, so the tables that refer to those are in doubt.
    Unaffected,
    /// They cannot be found by their keys, so the whole table is in doubt.
    Doubted,
    /// The table has such rows, and its settings rule out correcting them.
    Missed,
}

/// The work for one batch.
#[derive(Default)]
struct Round {
    probes: VecDeque<Probe>,
    done: Vec<Probe>,
    /// By table and foreign key: the values that were probed.
    seen: BTreeMap<(String, Vec<String>), BTreeSet<Tuple>>,
    /// By table: the keys that the source no longer has.
    missing: BTreeMap<String, BTreeSet<Tuple>>,
    doubted: BTreeSet<String>,
    reads: i64,
}

/// By key: the values of a row that each child's foreign key may refer to.
type Found = BTreeMap<Tuple, BTreeSet<(usize, Tuple)>>;

impl Probe {
    /// The rows to read for some stored keys.
    fn wanted(&self, keys: Vec<String>, stored: &BTreeSet<Tuple>) -> Vec<RowsWith> {
        let columns = &self.reference.columns;
        // A row whose key includes the foreign key has moved to another key.
        let has_moved = !self.is_repeat && columns.iter().any(|name| keys.contains(name));
        let moved = has_moved.then(|| RowsWith {
            columns: columns.clone(),
            values: self.values.clone(),
        });
        let stored = RowsWith {
            columns: keys,
            values: stored.clone(),
        };
        [stored].into_iter().chain(moved).collect()
    }

    /// Whether a table or its part of the batch may have a row that refers to these values.
    async fn may_have_rows(&self, target: &impl Tables, share: &TableShare) -> Result<bool> {
        let columns = &self.reference.columns;
        let matcher = Matcher::new(columns, &self.values);
        for rows in share.changes.iter().flat_map(crate::Staged::batches) {
            if !matcher.rows_of(&rows?)?.is_empty() {
                return Ok(true);
            }
        }
        let Some(mut stored) = target.stored_rows(&self.table, columns, None).await? else {
            return Ok(true);
        };
        while let Some(rows) = stored.try_next().await? {
            if !matcher.rows_of(&rows)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The rows that may refer to these values; none if they are too many, or the table lacks a column.
    async fn candidates(
        &self,
        target: &impl Tables,
        share: &TableShare,
        layout: &Layout,
        children: &[(String, Reference)],
    ) -> Result<Option<Found>> {
        let matcher = Matcher::new(&self.reference.columns, &self.values);
        let mut found = Found::new();
        let mut search = |rows: RecordBatch| {
            note(
                &mut found,
                &rows,
                &matcher.rows_of(&rows)?,
                layout,
                children,
            )
            .map(|()| found.len() <= VALUES_MAX)
        };
        let corrections = share.chunk.iter().flat_map(|chunk| &chunk.files);
        for rows in share
            .changes
            .iter()
            .chain(corrections)
            .flat_map(crate::Staged::batches)
        {
            if !search(rows?)? {
                return Ok(None);
            }
        }
        if !self.is_repeat {
            let referred = children
                .iter()
                .flat_map(|(_, reference)| &reference.parent_columns);
            let columns: BTreeSet<String> = referred
                .chain(&self.reference.columns)
                .cloned()
                .chain(layout.keys())
                .collect();
            let (columns, ranges) = (Vec::from_iter(columns), matcher.ranges(layout));
            let Some(mut stored) = target
                .stored_rows(&self.table, &columns, ranges.as_ref())
                .await?
            else {
                return Ok(None);
            };
            while let Some(rows) = stored.try_next().await? {
                if !search(rows)? {
                    return Ok(None);
                }
            }
        }
        Ok(Some(found))
    }
}

impl Cascades {
    pub(super) fn after_restart<'a, T: 'a>(
        mirrors: impl Iterator<Item = (&'a String, &'a Mirror<T>)>,
    ) -> Self {
        let positions = mirrors.map(|(table, mirror)| (table.clone(), mirror.complete));
        Self {
            blind_until: positions.collect(),
            ..Self::default()
        }
    }

    pub(super) fn note_copied(&mut self, table: &str, complete: Lsn) {
        self.blind_until.insert(table.to_owned(), complete);
    }

    /// Ends the probes of the columns that a table no longer has. Losing such a foreign key has the table compared.
    pub(super) fn keep_columns(&mut self, table: &str, layout: &Layout) {
        let exists = |name: &String| layout.fields.iter().any(|field| field.name() == name);
        self.recent.retain(|(_, probe)| {
            probe.table != table || probe.reference.columns.iter().all(exists)
        });
    }

    pub(super) fn forget(&mut self, table: &str) {
        self.recent.retain(|(_, probe)| probe.table != table);
        self.blind_until.remove(table);
    }

    /// Begins the work for a batch, with the probes of its changes and those that must be repeated.
    fn first_probes<T>(
        &mut self,
        mirrors: &BTreeMap<String, Mirror<T>>,
        span: Span,
        shares: &mut BTreeMap<String, TableShare>,
    ) -> Round {
        let mut round = Round::default();
        self.recent.retain(|(until, probe)| {
            let mirror = mirrors.get(&probe.table);
            mirror.is_some_and(|mirror| {
                *until > span.start.min(mirror.next) || mirror.comparing.is_some()
            })
        });
        if self
            .recent
            .iter()
            .map(|(_, probe)| probe.values.len())
            .sum::<usize>()
            > VALUES_MAX
        {
            round
                .doubted
                .extend(self.recent.drain(..).map(|(_, probe)| probe.table));
        }
        let mut repeats = BTreeMap::<_, Probe>::new();
        for (until, probe) in &self.recent {
            let has_events = |share: &TableShare| {
                share.chunk.is_some() || (share.changes.is_some() && *until > span.start)
            };
            if shares.get(&probe.table).is_some_and(has_events) {
                let repeat = repeats.entry((&probe.table, &probe.reference.columns));
                let repeat = repeat.or_insert_with(|| Probe {
                    is_repeat: true,
                    ..probe.clone()
                });
                repeat.values.extend(probe.values.iter().cloned());
            }
        }
        round.probes.extend(repeats.into_values());
        for (table, share) in shares {
            round
                .doubted
                .extend(share.parents.is_unknown.then(|| table.clone()));
            for (reference, values) in std::mem::take(&mut share.parents.values) {
                round
                    .seen
                    .entry((table.clone(), reference.columns.clone()))
                    .or_default()
                    .extend(values.iter().cloned());
                round.probes.push_back(Probe {
                    table: table.clone(),
                    reference,
                    values,
                    is_repeat: false,
                });
            }
        }
        round
    }

    /// Adds the tables whose parents changed without a trace, and may not have named all their changed rows.
    fn spread_doubt<T>(
        &self,
        mirrors: &BTreeMap<String, Mirror<T>>,
        sources: &BTreeMap<String, impl SourceTable>,
        span: Span,
        shares: &BTreeMap<String, TableShare>,
        doubted: &mut BTreeSet<String>,
    ) {
        let names: BTreeMap<&String, String> = sources
            .iter()
            .filter(|(table, _)| shares.contains_key(*table))
            .map(|(table, source)| (table, source.name()))
            .collect();
        let mut count = None;
        while count.replace(doubted.len()) != Some(doubted.len()) {
            for (child, share) in shares {
                let is_reliable = |table: &String| {
                    let positions = mirrors.get(table).zip(mirrors.get(child));
                    let is_blind = self
                        .blind_until
                        .get(table)
                        .is_some_and(|until| *until > span.start);
                    let is_level = positions.is_some_and(|(parent, child)| {
                        !parent.is_copying() && !parent.is_in_doubt() && parent.next <= child.next
                    });
                    shares.contains_key(table) && is_level && !is_blind && !doubted.contains(table)
                };
                let has_reliable = |parent: &String| {
                    names
                        .iter()
                        .any(|(table, name)| name == parent && is_reliable(table))
                };
                if !share.parents.indirect.iter().all(has_reliable) {
                    doubted.insert(child.clone());
                }
            }
        }
    }
}

/// The tables that refer to a source, each with its foreign key.
fn children_of(
    sources: &BTreeMap<String, impl SourceTable>,
    source: &str,
) -> Vec<(String, Reference)> {
    let all = sources.iter().flat_map(|(table, own)| {
        own.references()
            .into_iter()
            .map(|reference| (table.clone(), reference))
    });
    all.filter(|(_, reference)| reference.parent == source)
        .collect()
}

/// Adds the chosen rows of a batch.
fn note(
    found: &mut Found,
    rows: &RecordBatch,
    chosen: &[usize],
    layout: &Layout,
    children: &[(String, Reference)],
) -> Result<()> {
    let keys = tuples(rows, &layout.keys(), chosen)?;
    let mut referred = Vec::new();
    for (_, reference) in children {
        referred.push(tuples(rows, &reference.parent_columns, chosen)?);
    }
    for (at, key) in keys.into_iter().enumerate() {
        let values = referred
            .iter()
            .enumerate()
            .filter_map(|(child, all)| Some((child, all[at].clone()?)));
        if let Some(key) = key {
            found.entry(key).or_default().extend(values);
        }
    }
    Ok(())
}

impl<D: Database> Driver<'_, D> {
    /// Adds to each share the rows that the database changed because their parents did.
    pub(super) async fn follow_cascades(
        &mut self,
        span: Span,
        shares: &mut BTreeMap<String, TableShare>,
    ) -> Result<()> {
        let mirrors = &D::capture(self.target).tables;
        let mut round = self.cascades.first_probes(mirrors, span, shares);
        let is_indirect = shares
            .values()
            .any(|share| !share.parents.indirect.is_empty());
        if round.probes.is_empty() && round.doubted.is_empty() && !is_indirect {
            return Ok(());
        }
        let is_visible = self.database.is_visible().await?;
        let mut unread = BTreeSet::new();
        while let Some(probe) = round.probes.pop_front() {
            let table = probe.table.clone();
            let Some(share) = shares
                .get_mut(&table)
                .filter(|_| !round.doubted.contains(&table))
            else {
                continue;
            };
            match Box::pin(self.follow_probe(span, probe, share, &mut round, is_visible)).await {
                Ok(ProbeOutcome::Followed) => continue,
                Ok(ProbeOutcome::Doubted) => {}
                Ok(ProbeOutcome::Unaffected) => {
                    unread.insert(table);
                    continue;
                }
                Ok(ProbeOutcome::Missed) => {
                    shares.remove(&table);
                    let changes = "a foreign key deleted or changed rows of the source";
                    self.halt_for_missed(&table, changes, "MySQL 9.6 logs such changes");
                }
                Err(error) => self.drop_share(&table, shares, error).await?,
            }
            round.doubted.insert(table);
        }
        round.doubted.append(&mut unread);
        if round.reads > 0 {
            // The rows of a repeated probe are ahead of the log too.
            let until = self.database.mark().await?;
            for share in shares.values_mut().filter(|own| !own.repairs.is_empty()) {
                share.complete = Some(until);
            }
            let done = round.done.drain(..).map(|probe| (until, probe));
            self.cascades.recent.extend(done);
        }
        self.cascades.spread_doubt(
            self.mirrors(),
            &self.sources,
            span,
            shares,
            &mut round.doubted,
        );
        round.doubted.retain(|table| shares.contains_key(table));
        for table in &round.doubted {
            self.doubt_cascade(table, span.end).await?;
        }
        // ORDER: the commit takes the tables past the changes that caused the doubt.
        match round.doubted.is_empty() {
            true => Ok(()),
            false => self.target.save().await,
        }
    }

    /// Corrects the rows of a probe, or else decides whether a comparison can.
    async fn follow_probe(
        &mut self,
        span: Span,
        probe: Probe,
        share: &mut TableShare,
        round: &mut Round,
        is_visible: bool,
    ) -> Result<ProbeOutcome> {
        let table = probe.table.clone();
        // A comparison cannot make up for such a table's changes, unless the user does without them.
        let needs_answer = !self.target.profile(&table).await?.can_compare
            && !self.mirrors().get(&table).is_none_or(Mirror::is_copying);
        if needs_answer && !is_visible {
            return Err(not_visible());
        }
        let asked = needs_answer.then(|| probe.clone());
        if is_visible && Box::pin(self.read_again(span, probe, share, round)).await? {
            return Ok(ProbeOutcome::Followed);
        }
        let Some(probe) = asked else {
            return Ok(ProbeOutcome::Doubted);
        };

        let code = WarningCode::CascadeNotLogged;
        if self.target.accepts_missed_changes(&table, code).await?
            || !probe.may_have_rows(&*self.target, share).await?
        {
            return Ok(ProbeOutcome::Unaffected);
        }
        Ok(ProbeOutcome::Missed)
    }

    /// Reads the rows of a probe from the database. Returns false if they cannot be found.
    async fn read_again(
        &mut self,
        span: Span,
        probe: Probe,
        share: &mut TableShare,
        round: &mut Round,
    ) -> Result<bool> {
        let table = &probe.table;
        let Some((mirror, source)) = self
            .mirrors()
            .get(table)
            .cloned()
            .zip(self.sources.get(table).cloned())
        else {
            return Ok(false);
        };
        let layout = source.layout();
        // The catalog may show columns that the stream has not reached.
        let is_ahead = layout != mirror.source.layout();
        if is_ahead
            || mirror.is_copying()
            || !layout.has_key
            || !self.target.profile(table).await?.is_faithful
        {
            return Ok(false);
        }
        let children = children_of(&self.sources, &layout.source);
        let Some(mut found) = probe
            .candidates(&*self.target, share, &layout, &children)
            .await?
        else {
            return Ok(false);
        };
        if probe.is_repeat && found.is_empty() {
            return Ok(true);
        }
        round.reads += 1;
        let plan = CopyPlan {
            start: span.end,
            is_exact: true,
            rank: Rank::Cascade(round.reads),
            ..self.plan(&mirror)
        };
        let mut missing: BTreeSet<Tuple> = found.keys().cloned().collect();
        let wanted = probe.wanted(layout.keys(), &missing);
        let Some(files) = self
            .database
            .read_rows(&source, plan.clone(), &wanted)
            .await?
        else {
            return Ok(false);
        };
        for rows in files.iter().flat_map(crate::Staged::batches) {
            let (rows, mut live) = (rows?, Found::new());
            let all = Vec::from_iter(0..rows.num_rows());
            note(&mut live, &rows, &all, &layout, &children)?;
            for (key, values) in live {
                missing.remove(&key);
                found.entry(key).or_default().extend(values);
            }
        }
        tracing::debug!(
            table,
            rows = found.len(),
            missing = missing.len(),
            "read the children of changed rows"
        );
        share.repairs.extend(files);
        share
            .repairs
            .extend(Chunks::deletes(&layout, &plan, &missing)?);
        round.descend(&probe, &children, found, &missing);
        if !probe.is_repeat {
            round.done.push(probe);
        }
        Ok(true)
    }

    /// Has a table compared whose rows a foreign key may have changed, and the tables that refer to those rows.
    pub(super) async fn doubt_descendants(&mut self, table: &str) -> Result<()> {
        let until = self.database.mark().await?;
        let (mut waiting, mut seen) = (vec![table.to_owned()], BTreeSet::new());
        while let Some(table) = waiting.pop() {
            let source = self.sources.get(&table).map(SourceTable::name);
            if let Some(source) = source.filter(|_| seen.insert(table.clone())) {
                waiting.extend(
                    children_of(&self.sources, &source)
                        .into_iter()
                        .map(|(child, _)| child),
                );
                if self.mirrors().contains_key(&table) {
                    self.doubt_cascade(&table, until).await?;
                }
            }
        }
        Ok(())
    }

    /// Has a table compared once the stream has passed a position, or warns if its settings rule that out.
    async fn doubt_cascade(&mut self, table: &str, until: Lsn) -> Result<()> {
        if self.target.profile(table).await?.can_compare {
            self.doubt(
                table,
                Scope::Whole,
                until,
                "a foreign key may have changed its rows",
            );
            return Ok(());
        }
        if self
            .target
            .accepts_missed_changes(table, WarningCode::CascadeNotLogged)
            .await?
        {
            return Ok(());
        }
        // Nothing shows that a row has changed, so the table continues.
        let warnings = self.sources.get(table).map(|source| source.warnings(false));
        for warning in warnings.into_iter().flatten() {
            if self
                .cascades
                .warned
                .insert((table.to_owned(), warning.code.to_string()))
            {
                self.target.warn(table, warning).await?;
            }
        }
        Ok(())
    }
}

impl Round {
    /// Adds probes for the children of the rows that a probe found.
    fn descend(
        &mut self,
        probe: &Probe,
        children: &[(String, Reference)],
        found: Found,
        missing: &BTreeSet<Tuple>,
    ) {
        let known = self.missing.entry(probe.table.clone()).or_default();
        let mut next = vec![BTreeSet::new(); children.len()];
        for (key, values) in found {
            // A later read may be the first to miss a row, so its children are read again too.
            let is_lost = missing.contains(&key) && known.insert(key);
            for (child, value) in values {
                let (table, reference) = &children[child];
                // A row that exists may have been deleted and inserted again.
                let is_affected = probe.reference.deletes_rows
                    || reference
                        .parent_columns
                        .iter()
                        .any(|name| probe.reference.columns.contains(name));
                let seen = self
                    .seen
                    .entry((table.clone(), reference.columns.clone()))
                    .or_default();
                if (is_affected && seen.insert(value.clone())) || is_lost {
                    next[child].insert(value);
                }
            }
        }
        for ((table, reference), values) in children
            .iter()
            .cloned()
            .zip(next)
            .filter(|(_, values)| !values.is_empty())
        {
            self.probes.push_back(Probe {
                table,
                reference,
                values,
                is_repeat: false,
            });
        }
    }
}
