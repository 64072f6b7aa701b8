//! Compares rows of one source table with their mirror.
//!
//! A table that differs from the rows that were read may only be behind, so it is compared again after the pipeline has
//! passed them, without the keys that changed meanwhile. The change feed omits a change that was undone in the same
//! batch, so a key must differ in every one of several rounds.
//!
//! A large source is compared in ranges of its first key column. If the lake orders that column differently, as it does
//! text, a range is read as a copy reads it, and its keys are looked up in the table. That finds no extra rows, so the last
//! range also compares the numbers of all rows.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use tidegate_apply::erasure::ErasedKeys;
use tidegate_capture::{CopyPlan, Layout, Lsn, Staged};
use tidegate_change::spec::{OnTruncate, ResolvedSpec};
use tidegate_change::{Code, Error, Result, json};
use tidegate_query::compare::{Comparison, Correction, Difference, Join};
use tidegate_query::{QueryMemory, Rows};
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, Ticket};
use tidegate_stream::host::sleep;
use tidegate_stream::spec::{StreamSpec, Target};
use xxhash_rust::xxh3::xxh3_64;

use super::database::{Database, SNAPSHOT_ROWS_MAX};
use super::filtering::Filtering;
use super::ranges::{KeyRange, column_ranges};
use super::selection::{counted, text_bounds, with_keys_of, without_erased};
use crate::progress::verification::{Counts, KeyInterval};
use crate::rows::{
    ComparedSides, GeneratedPolicy, MemberEvents, Relation, change_filter_of, explain_duplicate,
    filter_of, renamed, row_filter,
};

const ROUNDS: usize = 3;
/// A round with more differences than this is final.
const TRACKED_MAX: usize = 10_000;
const SAMPLE_ROWS: usize = 1_000;
pub(super) const RANGE_ROWS: u64 = 250_000;
/// A larger table has larger ranges, because each range is another scan of the lake's files that overlap it.
const RANGES_PER_TABLE: u64 = 50;
/// The most rows of a range, which are staged on disk.
pub(super) const STAGED_ROWS_MAX: u64 = 5_000_000;
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a table may take to catch up, in addition to two trigger intervals.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// A pipeline and its tables, in this process or behind an API.
#[async_trait]
pub trait Mirrored: Send + Sync {
    /// How far a table has followed the database; none during a copy. Fails if it cannot catch up with this source.
    async fn position(&self, table: &str, source: &str) -> Result<Option<i64>>;
    /// A table's latest version and its spec.
    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)>;
    /// Rows or changes of a table.
    async fn rows(&self, ticket: Ticket) -> Result<Rows>;
    /// The hashes of a table's erased keys.
    async fn erased_keys(&self, table: &str) -> Result<Rows>;
    /// Ends the wait of a paced pipeline that has yet to reach a position.
    async fn end_wait(&self, position: i64) -> Result<()>;
    /// Lets the pipeline catch up once, unless it is running.
    async fn run_if_stopped(&self) -> Result<()>;
}

/// Which rows to compare.
pub(super) enum Extent {
    All,
    /// The key range that follows another, with at most so many rows. A table that cannot be divided is one range.
    Next {
        after: Option<KeyInterval>,
        rows_max: u64,
    },
    /// A key range that was compared before.
    Again(KeyInterval),
    /// The first rows of the source.
    Sample,
}

#[derive(Debug, Default)]
pub(super) struct Compared {
    pub(super) comparison: Comparison,
    /// Why the rows could not be compared.
    pub(super) skipped: Option<String>,
    /// None if the source is not divided.
    pub(super) range: Option<KeyInterval>,
    /// Whether a repair of these differences must read the whole source.
    pub(super) needs_whole_repair: bool,
    /// Whether it was a large source that could not be divided.
    pub(super) is_long_read: bool,
    /// The table's rows, including those that were left out because they changed meanwhile.
    pub(super) stored: u64,
    /// Identifies the differences, with the source's values.
    pub(super) digest: u64,
    /// Whether rows were compared whole, because they have no key.
    pub(super) is_multiset: bool,
    /// Whether the table keeps the rows that its source has removed.
    pub(super) keeps_rows: bool,
    /// The source's rows that were left out because their keys are erased.
    pub(super) erased: u64,
    /// Whether the source's deletes reach the table only at its next reconciliation.
    pub(super) defers_deletes: bool,
    /// Why a repair in the background would do harm.
    pub(super) repair_obstacle: Option<&'static str>,
}

impl Compared {
    pub(super) fn skipped(reason: impl Into<String>) -> Self {
        Self {
            skipped: Some(reason.into()),
            ..Self::default()
        }
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            equal: self.comparison.equal,
            missing: self.comparison.missing,
            extra: self.comparison.extra,
            different: self.comparison.different,
            stored: self.stored,
        }
    }
}

pub(super) struct Comparer<'a> {
    pub(super) spec: &'a StreamSpec,
    pub(super) mirrored: &'a dyn Mirrored,
    pub(super) database: Database,
    pub(super) memory: QueryMemory,
    pub(super) directory: PathBuf,
}

/// What all rounds of a comparison share.
struct Subject {
    target: Target,
    relation: Relation,
    filtering: Filtering,
    /// The compared rows; none if the source is not divided.
    interval: Option<KeyInterval>,
    /// The same rows, if a condition can select them on both sides.
    range: Option<KeyRange>,
    /// Whether only the source's first rows are read, without a range that would find extra rows.
    is_unordered_sample: bool,
    /// Whether it is a range of a pass.
    is_pass: bool,
    erased: Arc<ErasedKeys>,
}

/// The source's rows of one round, and how they map to the table.
struct Export {
    files: Arc<Vec<Staged>>,
    sides: ComparedSides,
    stored_condition: Option<String>,
}

impl Export {
    fn rows(&self) -> Result<Rows> {
        let sides = &self.sides;
        // A verification stores no rows, so it needs no privacy guard.
        let rows = sides.source_rows(Arc::clone(&self.files), &sides.source, None)?;
        Ok(sides.with_stored_keys(rows))
    }
}

/// Keeps the differences whose keys an earlier round also had. Both rounds must list all of theirs.
fn confirm(comparison: &mut Comparison, earlier: &Comparison) {
    let key = |difference: &Difference| Value::from(difference.key.clone()).to_string();
    let known: HashSet<_> = earlier.differences.iter().map(key).collect();
    comparison
        .differences
        .retain(|difference| known.contains(&key(difference)));
    let kinds = || {
        comparison
            .differences
            .iter()
            .map(|difference| difference.kind)
    };
    let counts = ["missing", "extra", "different"]
        .map(|wanted| kinds().filter(|kind| *kind == wanted).count() as u64);
    [comparison.missing, comparison.extra, comparison.different] = counts;
}

/// Adds up the hashes of the source's rows that differ, as far as the differences are listed.
#[derive(Default)]
struct DifferenceDigest {
    sum: u64,
    rows: usize,
}

impl DifferenceDigest {
    fn add(&mut self, correction: Correction) -> Result<()> {
        let Correction::Upsert(rows) = correction else {
            return Ok(());
        };
        for row in 0..rows.num_rows().min(TRACKED_MAX - self.rows) {
            let values = rows
                .columns()
                .iter()
                .map(|column| json::value_at(column, row));
            self.add_value(&values.collect::<Result<Value>>()?);
            self.rows += 1;
        }
        Ok(())
    }

    fn add_value(&mut self, value: &Value) {
        self.sum = self.sum.wrapping_add(xxh3_64(value.to_string().as_bytes()));
    }

    /// Adds the keys, because those of extra rows are not in the source.
    fn finish(mut self, comparison: &Comparison) -> u64 {
        for difference in &comparison.differences {
            self.add_value(&difference.key.clone().into());
        }
        self.sum
    }
}

async fn count_rows(mut rows: Rows) -> Result<u64> {
    let mut count = 0;
    while let Some(batch) = rows.next_batch().await? {
        count += batch.num_rows() as u64;
    }
    Ok(count)
}

impl Comparer<'_> {
    pub(super) fn target(&self, table: &str, source: &str) -> Option<Target> {
        let mut targets = self.spec.targets(source).into_iter();
        targets.find(|target| target.name == table)
    }

    pub(super) async fn compare(
        &mut self,
        table: &str,
        source: &str,
        extent: Extent,
    ) -> Result<Compared> {
        let Some(mut target) = self.target(table, source) else {
            return Ok(Compared::skipped(
                "the pipeline file does not select its source",
            ));
        };
        let (_, resolved) = self.mirrored.describe(table).await?;
        target.implied_dialect = resolved.spec.dialect();
        // A pass disregards the rows that a table has kept at a truncate, and compares the others.
        let is_pass = matches!(extent, Extent::Next { .. });
        let setting = if is_pass {
            change_filter_of(&resolved.spec, &target)
        } else {
            filter_of(&resolved.spec, &target)
        };
        if let Some(setting) = setting {
            return Ok(Compared::skipped(format!(
                "its `{setting}` setting makes it differ from the source"
            )));
        }
        let Some(mut relation) = self.database.relation(self.spec, source, &target).await? else {
            return Ok(Compared::skipped("its source no longer exists"));
        };
        if relation.has_generated_columns() {
            let policy = GeneratedPolicy::new(self.spec, &target, Some(resolved.clone()))?;
            relation.choose_generated(|table| policy.apply(table));
        }
        if resolved.spec.hides_columns() && (target.transform.is_none() || target.filter.is_some())
        {
            // The mirror may withhold a new column.
            let is_withheld = |field: &str| {
                resolved
                    .find_column(renamed(&resolved.spec, field))
                    .is_none()
            };
            relation.choose_generated(|table| table.withhold(is_withheld));
        }
        let filtering = Box::pin(Filtering::choose(self.spec, &target, &mut relation)).await?;
        let mut subject = Subject {
            erased: Arc::new(erased_keys(self.mirrored, table).await?),
            target,
            relation,
            filtering,
            interval: None,
            range: None,
            is_unordered_sample: false,
            is_pass,
        };
        self.divide(&mut subject, &resolved, extent).await?;

        let mut compared = Box::pin(self.rounds(&subject))
            .await
            .map_err(explain_duplicate)?;
        if subject
            .lookup_interval()
            .is_some_and(|keys| keys.to.is_none())
        {
            let surplus = Box::pin(self.surplus(&subject)).await?;
            compared.comparison.extra += surplus;
            compared.stored += surplus;
            compared.needs_whole_repair = surplus > 0;
        }
        if resolved.spec.hides_columns()
            && (!subject.relation.layout.has_key || subject.target.appends())
        {
            // These are whole rows of the source, where a hidden column may just have taken the name of a clear one.
            let differences = compared.comparison.differences.iter_mut();
            for missing in differences.filter(|difference| difference.kind == "missing") {
                missing
                    .key
                    .values_mut()
                    .for_each(|value| *value = "withheld".into());
            }
        }
        Ok(subject.complete(compared))
    }

    /// Limits a subject to the rows of an extent.
    async fn divide(
        &mut self,
        subject: &mut Subject,
        resolved: &ResolvedSpec,
        extent: Extent,
    ) -> Result<()> {
        let relation = &subject.relation;
        let mut range = KeyRange::of(relation, resolved)?;
        let column = range.as_ref().map(|range| range.column.clone());
        let may_look_up = range.is_none() && subject.may_look_up(resolved);
        // The bounds of an earlier range mean nothing if the source is now divided in another way.
        let is_usable = |known: &KeyInterval| match known.column {
            Some(_) => column.is_some(),
            None => may_look_up,
        };

        // The range has either an end, or a number of rows that decides it.
        let (from, mut to, rows) = match extent {
            Extent::Again(known) if is_usable(&known) => (known.from, known.to, None),
            Extent::All | Extent::Again(_) => return Ok(()),
            Extent::Sample if range.is_none() => {
                subject.is_unordered_sample = true;
                return Ok(());
            }
            Extent::Sample => (None, None, Some(SAMPLE_ROWS as u64)),
            Extent::Next { after, rows_max } => {
                let from = after.filter(is_usable).and_then(|known| known.to);
                let needs_lookup = may_look_up && (from.is_some() || relation.rows > rows_max);
                if range.is_none() && !needs_lookup {
                    return Ok(());
                }
                let rows_min = RANGE_ROWS.min(self.spec.trigger.max_events.get() as u64);
                let rows = (relation.rows / RANGES_PER_TABLE)
                    .max(rows_min)
                    .min(rows_max);
                (from, None, Some(rows))
            }
        };

        let first_value = |key: &Option<Vec<String>>| key.as_ref()?.first().cloned();
        if let Some(range) = &mut range {
            range.after = first_value(&from);
            if let Some(rows) = rows {
                let end = self.database.value(&range.end_query(rows)).await?;
                to = end.map(|value| vec![value]);
            }
            range.until = first_value(&to);
        } else if let Some(rows) = rows {
            to = self
                .database
                .key_after(relation, from.as_ref(), rows)
                .await?;
        }
        subject.interval = Some(KeyInterval { column, from, to });
        subject.range = range;
        Ok(())
    }

    /// How many more rows than its source a table has at least. Each row that changes meanwhile lowers the result.
    async fn surplus(&mut self, subject: &Subject) -> Result<u64> {
        let table = &subject.target.name;
        let (version, resolved) = self.mirrored.describe(table).await?;
        let member = resolved
            .spec
            .is_merged()
            .then_some(subject.relation.layout.source.as_str());
        let ticket = Ticket::Read(ReadTicket {
            table: table.clone(),
            version: Some(version),
            columns: Some(resolved.spec.keys.clone()),
            filter: row_filter(&resolved, member, None)?,
            ..ReadTicket::default()
        });
        let stored = count_rows(self.mirrored.rows(ticket).await?).await?;

        let plan = CopyPlan {
            filter: subject.filtering.condition(None),
            ..CopyPlan::default()
        };
        let source = self.database.count(&subject.relation, &plan).await?;
        let surplus = stored.saturating_sub(source as u64);
        if surplus == 0 {
            return Ok(0);
        }
        match self.changes_since(subject, version).await? {
            Some((_, changed)) => Ok(surplus.saturating_sub(count_rows(changed).await?)),
            None => Ok(surplus),
        }
    }

    async fn rounds(&mut self, subject: &Subject) -> Result<Compared> {
        let mut compared = Box::pin(self.round(subject)).await?;
        for _ in 1..ROUNDS {
            if subject.is_settled_by(&compared.comparison)
                || compared.comparison.total() > TRACKED_MAX as u64
            {
                break;
            }
            let earlier = std::mem::replace(&mut compared, Box::pin(self.round(subject)).await?);
            // Without an index, each round may sample other rows.
            let has_same_rows = !subject.is_unordered_sample || subject.relation.has_ranges;
            if has_same_rows && compared.comparison.total() <= TRACKED_MAX as u64 {
                confirm(&mut compared.comparison, &earlier.comparison);
            }
        }
        Ok(compared)
    }

    async fn round(&mut self, subject: &Subject) -> Result<Compared> {
        let (before, resolved) = self.mirrored.describe(&subject.target.name).await?;
        let export = self.export(subject, &resolved).await?;
        let first = self.join(subject, &export, before, None).await?;
        if first.comparison.total() == 0 {
            return Ok(first);
        }
        let Some((after, changed)) = self.changes_since(subject, before).await? else {
            return Ok(first);
        };
        let changed = changed.select(&export.sides.stored[..export.sides.width()])?;
        let changed = export.sides.with_stored_keys(changed);
        self.join(subject, &export, after, Some(changed)).await
    }

    /// Lets a table catch up, and returns its version then, with its changes since an earlier one. None without any.
    async fn changes_since(
        &mut self,
        subject: &Subject,
        before: i64,
    ) -> Result<Option<(i64, Rows)>> {
        let table = &subject.target.name;
        let source = &subject.relation.layout.source;
        let goal = self.goal(table, source).await?;
        self.catch_up(table, source, goal).await?;
        let (after, _) = self.mirrored.describe(table).await?;
        if after == before {
            return Ok(None);
        }
        let ticket = Ticket::Changes(ChangesTicket {
            table: table.clone(),
            from_version: Some(before + 1),
            to_version: Some(after),
            ..ChangesTicket::default()
        });
        Ok(Some((after, self.mirrored.rows(ticket).await?)))
    }

    async fn export(&mut self, subject: &Subject, resolved: &ResolvedSpec) -> Result<Export> {
        let relation = &subject.relation;
        let range = subject.range.as_ref();
        let source = resolved
            .spec
            .is_merged()
            .then_some(relation.layout.source.as_str());
        let filtered = Layout {
            filter: None,
            ..relation.layout.clone()
        };
        let member = source.map(|source| MemberEvents::of(source, &filtered, resolved));
        let layout = member.as_ref().map_or(&filtered, |member| &member.layout);
        let sides = ComparedSides::of(resolved, layout)?;
        let keys = subject.lookup_interval();
        let plan = CopyPlan {
            cursor: keys.and_then(|keys| keys.from.clone()),
            until: keys.and_then(|keys| keys.to.clone()),
            start: Lsn(1),
            is_exact: !relation.has_ranges,
            rows_max: if subject.is_unordered_sample {
                SAMPLE_ROWS
            } else {
                usize::MAX
            },
            directory: self.directory.clone(),
            filter: subject
                .filtering
                .condition(range.and_then(KeyRange::source_condition)),
            ..CopyPlan::default()
        };
        let mut files = if subject.is_unordered_sample {
            self.database.sample(relation, plan).await?
        } else {
            Box::pin(self.database.export(relation, plan)).await?
        };
        files = Box::pin(subject.filtering.select(self.spec, files, &self.directory)).await?;
        if let Some(member) = member {
            files = member.convert_files(files).await?;
        }
        let mut export = Export {
            files: Arc::new(files),
            sides,
            stored_condition: None,
        };

        let within = match relation.layout.keys().first().filter(|_| keys.is_some()) {
            Some(first) => {
                let values = export.rows()?.select(std::slice::from_ref(first))?;
                text_bounds(values, renamed(&resolved.spec, first)).await?
            }
            None => range.and_then(KeyRange::stored_condition),
        };
        export.stored_condition = row_filter(resolved, source, within)?;
        Ok(export)
    }

    async fn join(
        &self,
        subject: &Subject,
        export: &Export,
        version: i64,
        ignored: Option<Rows>,
    ) -> Result<Compared> {
        let sides = &export.sides;
        let ticket = Ticket::Read(ReadTicket {
            table: subject.target.name.clone(),
            version: Some(version),
            columns: Some(sides.stored.clone()),
            filter: export.stored_condition.clone(),
            ..ReadTicket::default()
        });
        let mut stored = sides.with_stored_keys(self.mirrored.rows(ticket).await?);
        let is_lookup = subject.is_unordered_sample || subject.lookup_interval().is_some();
        if is_lookup {
            stored = with_keys_of(stored, sides.width(), export.rows()?).await?;
        }
        // The table has the rows of an unfinished erasure, so both sides leave them out.
        let stored = without_erased(
            stored,
            sides.keys,
            Arc::clone(&subject.erased),
            Arc::default(),
        );
        let erased = Arc::new(AtomicU64::new(0));
        let source = without_erased(
            export.rows()?,
            sides.keys,
            Arc::clone(&subject.erased),
            Arc::clone(&erased),
        );
        let join = Join {
            limit: TRACKED_MAX,
            ignored,
            ..sides.join(&self.memory)
        };
        let stored_rows = Arc::new(AtomicU64::new(0));
        let stored = counted(stored, Arc::clone(&stored_rows));
        let mut digest = DifferenceDigest::default();
        let mut comparison = join
            .run(stored, source, &mut |correction| digest.add(correction))
            .await?;
        if is_lookup {
            // The duplicates of a sampled row may be outside the sample, and a lookup may find a few other rows.
            comparison.extra = 0;
            comparison
                .differences
                .retain(|difference| difference.kind != "extra");
        }
        Ok(Compared {
            digest: digest.finish(&comparison),
            stored: stored_rows.load(Ordering::Relaxed),
            comparison,
            erased: erased.load(Ordering::Relaxed),
            ..Compared::default()
        })
    }

    /// The position that a table must reach to have every change so far.
    pub(super) async fn goal(&mut self, table: &str, source: &str) -> Result<i64> {
        let is_polled = self
            .target(table, source)
            .is_some_and(|target| target.poll.is_some());
        let reached = self.mirrored.position(table, source).await?;
        self.database.position(is_polled, reached).await
    }

    pub(super) async fn catch_up(&self, table: &str, source: &str, goal: i64) -> Result<()> {
        let limit = CATCH_UP_TIMEOUT + 2 * self.spec.trigger.longest_interval();
        for _ in 0..limit.as_millis() / STATUS_INTERVAL.as_millis() {
            self.mirrored.run_if_stopped().await?;
            if self.mirrored.position(table, source).await? >= Some(goal) {
                return Ok(());
            }
            if self.spec.trigger.is_paced() {
                self.mirrored.end_wait(goal).await?;
            }
            sleep(STATUS_INTERVAL).await;
        }
        let message = format!("it did not catch up within {} s", limit.as_secs());
        Err(Error::new(Code::TimedOut, message))
    }
}

async fn erased_keys(mirrored: &dyn Mirrored, table: &str) -> Result<ErasedKeys> {
    let mut erased = ErasedKeys::default();
    let mut rows = mirrored.erased_keys(table).await?;
    while let Some(batch) = rows.next_batch().await? {
        erased.add(&batch)?;
    }
    Ok(erased)
}

impl Subject {
    fn keeps_rows(&self) -> bool {
        self.target.appends() || self.target.on_truncate == OnTruncate::Ignore
    }

    /// Whether a round has found nothing that another must confirm. A pass does not report the rows that a table keeps.
    fn is_settled_by(&self, comparison: &Comparison) -> bool {
        let kept = if self.keeps_rows() && self.is_pass {
            comparison.extra
        } else {
            0
        };
        comparison.total() == kept
    }

    /// The compared keys, if they are looked up in the table.
    fn lookup_interval(&self) -> Option<&KeyInterval> {
        self.interval.as_ref().filter(|keys| keys.column.is_none())
    }

    /// Whether the source can be read in the ranges of a copy, and the database can count the rows that the table should have.
    fn may_look_up(&self, resolved: &ResolvedSpec) -> bool {
        // The checkpoint would keep the bounds of a masked key in the clear.
        let masks = resolved.masks();
        let is_masked =
            |key: &String| masks.contains_key(&renamed(&resolved.spec, key).to_lowercase());
        self.relation.has_ranges
            && self.relation.layout.has_key
            && !self.target.appends()
            && !matches!(self.filtering, Filtering::AfterQuery(_))
            && !self.relation.layout.keys().iter().any(is_masked)
    }
    /// Adds what the table's settings mean for the result.
    fn complete(self, mut compared: Compared) -> Compared {
        // The erasure of a row without a key records an id that the source does not have.
        let has_key = self.relation.layout.has_key && !self.target.appends();
        let unrecognizable = if has_key { 0 } else { self.erased.count() };
        let missing = compared.comparison.missing;
        let kept = if self.keeps_rows() {
            compared.comparison.extra
        } else {
            0
        };
        if missing + kept == compared.comparison.total() && (1..=unrecognizable).contains(&missing)
        {
            compared = Compared::skipped(format!(
                "it lacks {missing} of the source's rows, and has no key that shows whether these are its erased rows"
            ));
        }
        if unrecognizable > 0 && !self.keeps_rows() {
            compared.repair_obstacle =
                Some("a repair of a table without a key may restore erased rows");
        }
        compared.defers_deletes = self.target.defers_deletes();
        compared.keeps_rows = self.keeps_rows();
        compared.is_multiset = !has_key;

        let rows_max = if self.relation.has_ranges {
            STAGED_ROWS_MAX
        } else {
            SNAPSHOT_ROWS_MAX
        };
        compared.is_long_read = self.interval.is_none() && self.relation.rows > rows_max;
        let ranges = self.interval.as_ref().and_then(column_ranges);
        compared.needs_whole_repair |=
            ranges.is_some_and(|ranges| !ranges.has_valid_bounds(&self.relation.layout));
        compared.range = self.interval;
        compared
    }
}
