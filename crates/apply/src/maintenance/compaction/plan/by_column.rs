//! Plans the compaction of a table with `cluster_by`. Pure.
//!
//! Each key range is planned alone, so that its files stay with one owner. It has two kinds of files:
//!
//! - A *loose* file is any that compaction has not cut by the column, such as that of a batch or a load. Loose files are
//!   merged as in other tables until they hold a sixteenth of the range, and are then cut into intervals.
//! - An *interval* is a file from such a cut. Intervals are rewritten with their neighbours when they are small or have
//!   many dead rows, and when those of several cuts overlap too much.
//!
//! A row is cut only once as a loose row, and the overlap rule is the one that orders other tables by key. So the work for
//! each change is bounded, and a table without changes comes to rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use serde_json::Value;
use tidegate_change::Result;
use tidegate_change::spec::ResolvedSpec;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{AddFile, SPEC_DOMAIN};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::schema::parse_value;

use super::data_files::{Budget, Size, choose, overlapping_spans};
use super::{CompactionBounds, CompactionScope, DEAD_ROWS_DUE, FileGroup};
use crate::maintenance::compaction::clustering::Span;
use crate::maintenance::compaction::homes::{FileHomes, middle};
use crate::maintenance::compaction::intervals::SMALL_INTERVAL_PARTS;
use crate::resources::limits::FILE_ROWS;
use crate::table::ranges::RangeTarget;
use crate::table::state_files::cluster_column;

/// The intervals of a key range, unless they would be smaller or larger than these fractions of the target file size.
const INTERVALS: u64 = 32;
const SMALLEST_FRACTION: u64 = 128;
/// An interval may come out at twice its size, and must still fit in one file. Two files would overlap.
const LARGEST_FRACTION: u64 = 4;
/// The intervals that loose files must fill before they are cut.
const LOOSE_INTERVALS_DUE: u64 = 2;
/// The target file sizes in one group at most. Its task needs temporary space for the decoded rows.
const GROUP_FILES_MAX: u64 = 4;

/// The `cluster_by` column of a version.
pub(super) struct ClusterColumn {
    physical_name: String,
    data_type: DataType,
}

/// The files of one key range.
#[derive(Default)]
struct RangeFiles<'a> {
    loose: Vec<Size<'a>>,
    /// By their least value.
    intervals: Vec<Interval<'a>>,
    /// The bytes of the loose files, and of all. A file that spans several ranges counts with one of its equal parts.
    loose_bytes: u64,
    bytes: u64,
}

struct Interval<'a> {
    size: Size<'a>,
    /// The least and the greatest value, as text that compares like them.
    first: String,
    last: String,
}

/// Plans one job.
pub(super) struct ColumnPlanner<'a> {
    pub column: &'a ClusterColumn,
    pub homes: FileHomes,
    pub is_divided: bool,
    pub scope: CompactionScope,
    pub bounds: CompactionBounds,
    /// The fraction of dead rows from which a file is rewritten.
    pub dead_fraction: f64,
}

impl ClusterColumn {
    pub(super) fn of(snapshot: &TableSnapshot) -> Result<Option<Self>> {
        // Each commit is followed by a plan, and parsing the spec of a wide table would take longer than the rest of it.
        let stored = snapshot.domains.get(SPEC_DOMAIN);
        if !stored.is_some_and(|spec| spec.contains("\"cluster_by\"")) {
            return Ok(None);
        }
        let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
        let schema = snapshot.schema();
        let column = resolved.and_then(|resolved| cluster_column(&resolved.spec, schema));
        Ok(column.map(|column| Self {
            physical_name: schema.physical_name(column.name()).to_owned(),
            data_type: column.data_type().clone(),
        }))
    }

    pub(super) fn has_cut(&self, file: &AddFile) -> bool {
        file.clustered_by() == Some(&self.physical_name)
    }

    /// The interval of a file by its statistics. Without a bound it is a single value, which overlaps little: the file has
    /// only NULLs, or values that readers could not skip by anyway.
    fn interval<'a>(&self, size: Size<'a>) -> Interval<'a> {
        let statistics = size.file.stats.as_deref().unwrap_or_default();
        let statistics: Value = statistics.parse().unwrap_or_default();
        let bound = |side: &str| &statistics[side][&self.physical_name];
        let first = self.ordered(bound("minValues"), 0).unwrap_or_default();
        // The greatest timestamp is rounded up, and a cut may lie at that millisecond.
        let last = self.ordered(bound("maxValues"), 1000).unwrap_or_default();
        Interval {
            size,
            last: last.max(first.clone()),
            first,
        }
    }

    /// A bound as text that compares like the value. Large numbers may become equal, but never change their order.
    fn ordered(&self, bound: &Value, rounding_us: i64) -> Option<String> {
        let number = match (bound, &self.data_type) {
            (Value::String(text), DataType::Timestamp(..)) => {
                let time = parse_value(&self.data_type, Some(text)).ok()?;
                let micros = time
                    .as_primitive_opt::<TimestampMicrosecondType>()?
                    .value(0);
                ((micros - rounding_us) / 1000) as f64
            }
            (Value::String(text), _) => return Some(text.clone()),
            _ => bound.as_f64()? + 0.0,
        };
        let bits = number.to_bits();
        let ordered = if number < 0.0 { !bits } else { bits | 1 << 63 };
        Some(format!("{ordered:016x}"))
    }
}

impl ColumnPlanner<'_> {
    /// The groups that are cut into intervals.
    pub(super) fn groups(&self, files: &[&Arc<AddFile>]) -> Result<Vec<FileGroup>> {
        let ranges = self.by_range(files)?;
        let intervals = ranges.values().flat_map(|range| &range.intervals);
        let dying = intervals.filter(|interval| self.is_dying(&interval.size));
        let dead: u64 = dying.map(|interval| interval.size.dead).sum();
        let dead_due = if dead < DEAD_ROWS_DUE { u64::MAX } else { 1 };

        let mut budget = Budget::of(self.bounds);
        let mut groups = Vec::new();
        for range in ranges.values() {
            let interval_bytes = self.interval_bytes(range);
            for candidate in self.candidates(range, interval_bytes, dead_due) {
                // A part of a group would be cut too coarsely, and then again. It waits for the next job instead.
                let files = self.fitting(candidate);
                let rows: u64 = files.iter().map(|size| size.rows).sum();
                if rows <= budget.rows || groups.is_empty() {
                    budget.rows = budget.rows.saturating_sub(rows);
                    groups.push(FileGroup {
                        files: files.iter().map(|size| Arc::clone(size.file)).collect(),
                        level: FileLevel::Base,
                        interval_bytes: Some(interval_bytes),
                    });
                }
            }
        }
        Ok(groups)
    }

    fn by_range<'a>(&self, files: &[&'a Arc<AddFile>]) -> Result<BTreeMap<usize, RangeFiles<'a>>> {
        let mut ranges: BTreeMap<usize, RangeFiles<'a>> = BTreeMap::new();
        for file in files {
            let size = Size::of(file)?;
            let touched = self.homes.touched(file);
            let part = size.bytes / touched.len() as u64;
            let range = ranges.entry(middle(&touched)).or_default();
            range.bytes += part;
            if self.column.has_cut(file) {
                range.intervals.push(self.column.interval(size));
            } else {
                range.loose_bytes += part;
                range.loose.push(size);
            }
        }
        for range in ranges.values_mut() {
            range.loose.sort_by_key(|size| size.file.key_range());
            let by_value = |a: &Interval<'_>, b: &Interval<'_>| a.first.cmp(&b.first);
            range.intervals.sort_by(by_value);
        }
        Ok(ranges)
    }

    fn interval_bytes(&self, range: &RangeFiles<'_>) -> u64 {
        let target = self.bounds.target_bytes;
        let mut smallest = target / SMALLEST_FRACTION;
        // Smaller ranges than usual need smaller intervals, or each would have only a few.
        if let Some(keys) = self.bounds.keys_per_range.filter(|_| self.is_divided) {
            let keys = keys.min(RangeTarget::KEYS_PER_RANGE);
            smallest = smallest * keys / RangeTarget::KEYS_PER_RANGE;
        }
        let wanted = (range.bytes / INTERVALS).max(smallest);
        let (bytes, rows) = totals(range.sizes());
        let full_bytes = (bytes.saturating_mul(FILE_ROWS) / rows.max(1)).min(target);
        wanted.min(full_bytes / LARGEST_FRACTION).max(1)
    }

    /// The groups that are due in one range. No file is in two of them.
    fn candidates<'a>(
        &self,
        range: &RangeFiles<'a>,
        interval_bytes: u64,
        dead_due: u64,
    ) -> Vec<Vec<Size<'a>>> {
        let Self { scope, bounds, .. } = *self;
        let mut groups = Vec::new();
        if let CompactionScope::All { .. } = scope {
            let all: Vec<_> = range.sizes().collect();
            groups.push(choose(&all, scope, bounds, self.dead_fraction, dead_due));
        } else {
            let due_bytes = match scope {
                CompactionScope::Asked => 2 * interval_bytes / SMALL_INTERVAL_PARTS,
                _ => LOOSE_INTERVALS_DUE * interval_bytes,
            };
            if range.loose_bytes >= due_bytes {
                groups.push(range.loose.clone());
            }
            groups.extend(self.neighbours(&range.intervals, interval_bytes, dead_due));
        }
        groups.retain(|files| !files.is_empty());
        if groups.is_empty() {
            groups.extend(self.overlapping(&range.intervals));
        }
        groups
    }

    /// The intervals that are small or dying, in groups of neighbours. Joining distant ones would give a wide file.
    fn neighbours<'a>(
        &self,
        intervals: &[Interval<'a>],
        interval_bytes: u64,
        dead_due: u64,
    ) -> Vec<Vec<Size<'a>>> {
        let bounds = CompactionBounds {
            target_bytes: interval_bytes,
            ..self.bounds
        };
        let mut sizes: Vec<_> = intervals.iter().map(|interval| interval.size).collect();
        sizes.sort_by(|a, b| (a.bytes, &a.file.path).cmp(&(b.bytes, &b.file.path)));
        let chosen = choose(&sizes, self.scope, bounds, self.dead_fraction, dead_due);
        let chosen: BTreeMap<&str, _> = chosen.iter().map(|own| (&*own.file.path, own)).collect();

        let mut groups: Vec<Vec<Size<'a>>> = Vec::new();
        // The greatest value of the last group, until another interval lies beyond it.
        let mut end: Option<&str> = None;
        for interval in intervals {
            if !chosen.contains_key(&*interval.size.file.path) {
                end = end.filter(|end| *interval.first < **end);
                continue;
            }
            match groups.last_mut().filter(|_| end.is_some()) {
                Some(group) => group.push(interval.size),
                None => groups.push(vec![interval.size]),
            }
            end = end.max(Some(&interval.last));
        }
        groups.retain(|group| group.len() > 1 || group.iter().any(|size| self.is_dying(size)));
        groups
    }

    /// The intervals that overlap too much, unless one cut wrote them all: another would give the same.
    fn overlapping<'a>(&self, intervals: &[Interval<'a>]) -> Option<Vec<Size<'a>>> {
        let sizes: Vec<_> = intervals.iter().map(|interval| interval.size).collect();
        let spans = intervals.iter().map(|interval| Span {
            range: Some((&interval.first, &interval.last)),
            bytes: interval.size.bytes,
        });
        let bounds = self.group_bounds(&sizes);
        let files = overlapping_spans(&sizes, &Vec::from_iter(spans), self.scope, bounds);
        let mut attempts = files.iter().map(|size| names::attempt_of(&size.file.path));
        let first = attempts.next()?;
        attempts.any(|attempt| attempt != first).then_some(files)
    }

    /// The first files of a group that one task holds, and at least two.
    fn fitting<'a>(&self, mut files: Vec<Size<'a>>) -> Vec<Size<'a>> {
        let fitting = Budget::of(self.group_bounds(&files)).holds(files.iter());
        files.truncate(fitting.max(2));
        files
    }

    fn group_bounds(&self, files: &[Size<'_>]) -> CompactionBounds {
        let (bytes, rows) = totals(files.iter().copied());
        let bytes_max = GROUP_FILES_MAX * self.bounds.target_bytes;
        let rows_max = bytes_max.saturating_mul(rows) / bytes.max(1);
        CompactionBounds {
            rows_max: self.bounds.rows_max.min(rows_max),
            ..self.bounds
        }
    }

    fn is_dying(&self, size: &Size<'_>) -> bool {
        size.is_dying(self.scope, self.bounds, self.dead_fraction)
    }
}

impl<'a> RangeFiles<'a> {
    fn sizes(&self) -> impl Iterator<Item = Size<'a>> {
        let intervals = self.intervals.iter().map(|interval| interval.size);
        self.loose.iter().copied().chain(intervals)
    }
}

/// The bytes and the rows of some files.
fn totals<'a>(files: impl Iterator<Item = Size<'a>>) -> (u64, u64) {
    files.fold((0, 0), |(bytes, rows), size| {
        (bytes + size.bytes, rows + size.rows)
    })
}
