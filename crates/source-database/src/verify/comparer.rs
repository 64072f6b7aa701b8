//! Compares rows of one source table with their mirror.
//!
//! A table that differs from the rows that were read may only be behind, so it is compared again after the pipeline has
//! passed them, without the keys that changed meanwhile. The change feed omits a change that was undone in the same
//! batch, so a key must differ in every one of several rounds.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tidegate_apply::erasure::ErasedKeys;
use tidegate_apply::{Masks, load_masks};
use tidegate_capture::{CopyPlan, Layout, Lsn, Staged};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_query::compare::{Comparison, Difference, Join};
use tidegate_query::{QueryMemory, Rows};
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, Ticket};
use tidegate_stream::host::sleep;
use tidegate_stream::spec::{StreamSpec, Target, is_merged};

use super::database::Database;
use super::filtering::Filtering;
use super::ranges::KeyRange;
use super::selection::{within_sample, without_erased};
use crate::rows::{
    Columns, GeneratedPolicy, MemberEvents, Relation, events, explain_duplicate, filter_of, masked,
    row_filter,
};

const ROUNDS: usize = 3;
/// A round with more differences than this is final.
const TRACKED_MAX: usize = 10_000;
const SAMPLE_ROWS: usize = 1_000;
const RANGE_ROWS: usize = 250_000;
/// A larger table has larger ranges, because each range is another scan of the lake's files that overlap it.
const RANGES_PER_TABLE: u64 = 50;
/// The most rows that a default verification stages on disk at a time.
const STAGED_ROWS_MAX: u64 = 5_000_000;
/// The same for a table without an index, which stays locked against DDL while it is read.
const SNAPSHOT_ROWS_MAX: u64 = 1_000_000;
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
    /// Runs the pipeline once, unless it is running.
    async fn run_if_stopped(&self) -> Result<()>;
}

/// Which rows to compare.
pub(super) enum Extent {
    All,
    /// The next key range. A table that cannot be divided is one range, and `limits_size` skips it if it is large.
    Range {
        after: Option<String>,
        limits_size: bool,
    },
    /// The first rows of the source.
    Sample,
}

#[derive(Debug, Default)]
pub(super) struct Compared {
    pub(super) comparison: Comparison,
    /// Why the rows could not be compared.
    pub(super) skipped: Option<String>,
    /// Where the next range starts; none after the last.
    pub(super) cursor: Option<String>,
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
    range: Option<KeyRange>,
    /// Whether only the source's first rows are read, without a range that would find extra rows.
    is_unordered_sample: bool,
    erased: Arc<ErasedKeys>,
}

/// The source's rows of one round, and how they map to the table.
struct Export {
    files: Arc<Vec<Staged>>,
    layout: Layout,
    columns: Columns,
    masks: Option<Masks>,
    stored_condition: Option<String>,
}

impl Export {
    fn rows(&self) -> Result<Rows> {
        let rows = Rows::new(
            events::schema(&self.layout),
            events::read_all(Arc::clone(&self.files)),
        );
        Ok(masked(
            rows.select(&self.columns.source)?,
            self.masks.as_ref(),
        ))
    }

    /// The number of columns that identify a row: its key, or else all.
    fn width(&self) -> usize {
        if self.columns.keys == 0 {
            self.columns.stored.len()
        } else {
            self.columns.keys
        }
    }
}

/// Keeps the differences whose keys an earlier round also had. Both rounds must list all of theirs.
fn confirm(comparison: &mut Comparison, earlier: &Comparison) {
    let key = |difference: &Difference| serde_json::Value::from(difference.key.clone()).to_string();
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
        if let Some(setting) = filter_of(&resolved.spec, &target) {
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
        let filtering = Box::pin(Filtering::choose(self.spec, &target, &mut relation)).await?;
        let range = self.range(&relation, &resolved, &extent).await?;
        let rows_max = if relation.has_ranges {
            STAGED_ROWS_MAX
        } else {
            SNAPSHOT_ROWS_MAX
        };
        if range.is_none()
            && relation.rows > rows_max
            && matches!(
                extent,
                Extent::Range {
                    limits_size: true,
                    ..
                }
            )
        {
            return Ok(Compared::skipped(format!(
                "it has more than {rows_max} rows, and no key that divides it into ranges; set verify.interval to include it"
            )));
        }
        let subject = Subject {
            is_unordered_sample: range.is_none() && matches!(extent, Extent::Sample),
            erased: Arc::new(erased_keys(self.mirrored, table).await?),
            target,
            relation,
            filtering,
            range,
        };
        let mut compared = Box::pin(self.rounds(&subject))
            .await
            .map_err(explain_duplicate)?;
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

    async fn range(
        &mut self,
        relation: &Relation,
        resolved: &ResolvedSpec,
        extent: &Extent,
    ) -> Result<Option<KeyRange>> {
        let (after, rows) = match extent {
            Extent::All => return Ok(None),
            Extent::Sample => (None, SAMPLE_ROWS as u64),
            Extent::Range { after, .. } => {
                let rows = self.spec.trigger.max_events.get().min(RANGE_ROWS) as u64;
                (
                    after.clone(),
                    (relation.rows / RANGES_PER_TABLE).clamp(rows, STAGED_ROWS_MAX),
                )
            }
        };
        let Some(mut range) = KeyRange::of(relation, resolved)? else {
            return Ok(None);
        };
        range.after = after;
        range.until = self.database.value(&range.end_query(rows)).await?;
        Ok(Some(range))
    }

    async fn rounds(&mut self, subject: &Subject) -> Result<Compared> {
        let mut compared = Box::pin(self.round(subject)).await?;
        for _ in 1..ROUNDS {
            if !(1..=TRACKED_MAX as u64).contains(&compared.comparison.total()) {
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
        let table = &subject.target.name;
        let source = &subject.relation.layout.source;
        let (before, resolved) = self.mirrored.describe(table).await?;
        let export = self.export(subject, &resolved).await?;
        let first = self.join(subject, &export, before, None).await?;
        if first.comparison.total() == 0 {
            return Ok(first);
        }
        let goal = self.goal(table, source).await?;
        self.catch_up(table, source, goal).await?;
        let (after, _) = self.mirrored.describe(table).await?;
        if after == before {
            return Ok(first);
        }
        let ticket = Ticket::Changes(ChangesTicket {
            table: table.clone(),
            from_version: Some(before + 1),
            to_version: Some(after),
            ..ChangesTicket::default()
        });
        let changed = self.mirrored.rows(ticket).await?;
        let changed = changed.select(&export.columns.stored[..export.width()])?;
        self.join(subject, &export, after, Some(changed)).await
    }

    async fn export(&mut self, subject: &Subject, resolved: &ResolvedSpec) -> Result<Export> {
        let relation = &subject.relation;
        let range = subject.range.as_ref();
        let source = is_merged(&resolved.spec).then_some(relation.layout.source.as_str());
        let filtered = Layout {
            filter: None,
            ..relation.layout.clone()
        };
        let member = source.map(|source| MemberEvents::of(source, &filtered, resolved));
        let layout = member
            .as_ref()
            .map_or(&filtered, |member| &member.layout)
            .clone();
        let columns = Columns::of(resolved, &layout)?;
        let plan = CopyPlan {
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
        let conditions = row_filter(resolved, source)?
            .into_iter()
            .chain(range.and_then(KeyRange::stored_condition));
        Ok(Export {
            files: Arc::new(files),
            layout,
            columns,
            masks: load_masks(resolved)?,
            stored_condition: conditions.reduce(|live, range| format!("({live}) AND {range}")),
        })
    }

    async fn join(
        &self,
        subject: &Subject,
        export: &Export,
        version: i64,
        ignored: Option<Rows>,
    ) -> Result<Compared> {
        let columns = &export.columns;
        let ticket = Ticket::Read(ReadTicket {
            table: subject.target.name.clone(),
            version: Some(version),
            columns: Some(columns.stored.clone()),
            filter: export.stored_condition.clone(),
            ..ReadTicket::default()
        });
        let mut stored = self.mirrored.rows(ticket).await?;
        if subject.is_unordered_sample {
            stored = within_sample(stored, export.width(), export.rows()?).await?;
        }
        // The table has the rows of an unfinished erasure, so both sides leave them out.
        let stored = without_erased(
            stored,
            columns.keys,
            Arc::clone(&subject.erased),
            Arc::default(),
        );
        let erased = Arc::new(AtomicU64::new(0));
        let source = without_erased(
            export.rows()?,
            columns.keys,
            Arc::clone(&subject.erased),
            Arc::clone(&erased),
        );
        let join = Join {
            keys: columns.keys,
            columns: columns.source.len(),
            limit: TRACKED_MAX,
            ignored,
            memory: self.memory.clone(),
        };
        let mut comparison = join.run(stored, source, &mut |_| Ok(())).await?;
        if subject.is_unordered_sample {
            // The duplicates of a sampled row may be outside the sample.
            comparison.extra = 0;
            comparison
                .differences
                .retain(|difference| difference.kind != "extra");
        }
        Ok(Compared {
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
        self.mirrored.run_if_stopped().await?;
        let limit = CATCH_UP_TIMEOUT + 2 * self.spec.trigger.longest_interval();
        for _ in 0..limit.as_millis() / STATUS_INTERVAL.as_millis() {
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
    /// Adds what the table's settings mean for the result.
    fn complete(self, mut compared: Compared) -> Compared {
        // The erasure of a row without a key records an id that the source does not have.
        let has_key = self.relation.layout.has_key && !self.target.appends();
        let unrecognizable = if has_key { 0 } else { self.erased.count() };
        let missing = compared.comparison.missing;
        if missing == compared.comparison.total() && (1..=unrecognizable).contains(&missing) {
            compared = Compared::skipped(format!(
                "it lacks {missing} of the source's rows, and has no key that shows whether these are its erased rows"
            ));
        }
        if self.target.appends() {
            compared.repair_obstacle =
                Some("an append table keeps the rows that its source has removed");
        } else if unrecognizable > 0 {
            compared.repair_obstacle =
                Some("a repair of a table without a key may restore erased rows");
        }
        compared.defers_deletes = self.target.defers_deletes();
        compared.cursor = self.range.and_then(|range| range.until);
        compared
    }
}
