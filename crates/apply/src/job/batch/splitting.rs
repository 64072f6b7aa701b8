//! Cuts the sources of a batch into read tasks of about equal size.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_decode::{FileOutline, FilePart, HEAD_BYTES, TextCount, TextRange};

use crate::job::scheduler::{Job, Width, unexpected};
use crate::job::task::{Access, Outcome, SplitTask, Task, TaskSource};
use crate::read::spec::ReadSpec;

/// Source bytes of a task at most: some seconds of work.
const TASK_BYTES_MAX: u64 = 64 << 20;
/// Sources of a task at most.
const TASK_SOURCES_MAX: usize = 256;
/// Tasks for each slot, so that a slow worker holds up only a small share.
pub(super) const TASKS_PER_SLOT: usize = 2;
/// Starts of a range that are tried before the one before it is certain: inside and outside quotes.
const GUESSES_MAX: usize = 2;

/// The large sources of a batch, by number, with their outline and parts. Later rounds reuse the parts.
#[derive(Debug, Default)]
pub(super) struct Splits(BTreeMap<u32, (FileOutline, Option<Vec<FilePart>>)>);

/// The source bytes of one task.
pub(super) fn task_bytes(total: u64, width: Width) -> u64 {
    let share = total.div_ceil((width.slots * TASKS_PER_SLOT) as u64);
    share
        .max(width.bytes_per_worker / 4)
        .clamp(1, TASK_BYTES_MAX)
}

impl Splits {
    /// The sources of each read task, in order.
    ///
    /// # Errors
    /// Failures of storage or of workers.
    pub(super) async fn tasks(
        &mut self,
        job: &Job,
        spec: &Arc<ReadSpec>,
        sources: &[TaskSource],
        task_bytes: u64,
    ) -> Result<Vec<Vec<TaskSource>>> {
        let large: Vec<&TaskSource> = sources
            .iter()
            .filter(|source| source.bytes > 2 * task_bytes)
            .filter(|source| (source.admission.applied_bytes, source.admission.bytes_max) == (0, 0))
            .collect();
        let mut texts = Vec::new();
        for (source, outline) in large
            .iter()
            .zip(outlines(job, spec, &large, task_bytes).await?)
        {
            if self
                .0
                .get(&source.number)
                .is_some_and(|(known, _)| *known == outline)
            {
                continue;
            }
            let parts = match &outline {
                FileOutline::Parts(parts) if parts.len() > 1 => Some(parts.clone()),
                FileOutline::Text {
                    start, first_line, ..
                } => {
                    texts.push((
                        *source,
                        TextSplit::new(*start..source.bytes, *first_line, task_bytes),
                    ));
                    None
                }
                _ => None,
            };
            self.0.insert(source.number, (outline, parts));
        }
        count(job, spec, &mut texts).await?;
        for (source, text) in texts {
            if let Some((_, parts)) = self.0.get_mut(&source.number) {
                *parts = text.parts(source.bytes).filter(|parts| parts.len() > 1);
            }
        }
        let units = sources.iter().flat_map(|source| {
            let parts = self
                .0
                .get(&source.number)
                .and_then(|(_, parts)| parts.clone());
            let parts =
                parts.map_or_else(|| vec![None], |parts| parts.into_iter().map(Some).collect());
            parts.into_iter().map(|part| TaskSource {
                part,
                ..source.clone()
            })
        });
        Ok(packed(units, task_bytes))
    }
}

/// Joins consecutive sources and parts. One joins a task if at least half of it fits.
fn packed(units: impl Iterator<Item = TaskSource>, task_bytes: u64) -> Vec<Vec<TaskSource>> {
    let (mut tasks, mut bytes) = (Vec::<Vec<TaskSource>>::new(), 0);
    for unit in units {
        let own = unit.read_bytes();
        match tasks.last_mut() {
            Some(task) if bytes + own / 2 <= task_bytes && task.len() < TASK_SOURCES_MAX => {
                task.push(unit);
            }
            Some(_) | None => {
                bytes = 0;
                tasks.push(vec![unit]);
            }
        }
        bytes += own;
    }
    tasks
}

/// The outline of each source. This node outlines those that only it has, and the uploads that it staged.
async fn outlines(
    job: &Job,
    spec: &Arc<ReadSpec>,
    sources: &[&TaskSource],
    part_bytes: u64,
) -> Result<Vec<FileOutline>> {
    let is_here = |source: &TaskSource| match source.access {
        Access::Served(_) => true,
        Access::Object(_) => source.format == Some(tidegate_decode::FileFormat::Arrow),
        Access::Shared(_) => false,
    };
    let task = |source: &TaskSource| {
        Task::Outline(SplitTask {
            spec: Arc::clone(spec),
            source: source.clone(),
            asked: part_bytes,
        })
    };
    let remote = sources
        .iter()
        .filter(|own| !is_here(own))
        .map(|own| task(own));
    let mut remote = job.run_all(remote.collect()).await?.into_iter();
    let mut outlines = Vec::with_capacity(sources.len());
    for source in sources {
        let outcome = if is_here(source) {
            Some(job.run_here(task(source)).await?)
        } else {
            remote.next()
        };
        let Some(Outcome::Outline(outline)) = outcome else {
            return Err(unexpected());
        };
        outlines.push(outline);
    }
    Ok(outlines)
}

/// Counts ranges until the records of every text are known from its start.
async fn count(
    job: &Job,
    spec: &Arc<ReadSpec>,
    texts: &mut [(&TaskSource, TextSplit)],
) -> Result<()> {
    loop {
        let (mut places, mut tasks) = (Vec::new(), Vec::new());
        for (text, (source, split)) in texts.iter().enumerate() {
            for (range, asked) in split.wanted() {
                places.push((text, range));
                tasks.push(Task::Count(SplitTask {
                    spec: Arc::clone(spec),
                    source: (*source).clone(),
                    asked,
                }));
            }
        }
        if tasks.is_empty() {
            return Ok(());
        }
        for ((text, range), outcome) in places.into_iter().zip(job.run_all(tasks).await?) {
            let Outcome::Count(count) = outcome else {
                return Err(unexpected());
            };
            texts[text].1.ranges[range].1.insert(count.start, count);
        }
    }
}

/// The ranges of a text, and what counting them from different starts has found. Pure.
#[derive(Debug)]
struct TextSplit {
    start: u64,
    first_line: u64,
    /// The end of each range, and its counts by their start.
    ranges: Vec<(u64, BTreeMap<u64, TextCount>)>,
}

impl TextSplit {
    fn new(bytes: std::ops::Range<u64>, first_line: u64, part_bytes: u64) -> Self {
        let length = bytes.end.saturating_sub(bytes.start);
        let count = length.div_ceil(part_bytes);
        let end = |number: u64| bytes.start + (length.div_ceil(count) * number).min(length);
        let mut ends: Vec<u64> = (1..=count).map(end).collect();
        ends.dedup();
        Self {
            start: bytes.start,
            first_line,
            ranges: ends.into_iter().map(|end| (end, BTreeMap::new())).collect(),
        }
    }

    /// The counts that follow each other from the start of the text. The last has no end if it cannot be split.
    fn certain(&self) -> Vec<TextCount> {
        let mut start = Some(self.start);
        let next = |(_, counts): &(u64, BTreeMap<u64, TextCount>)| {
            let count = *counts.get(&start?)?;
            start = count.end;
            Some(count)
        };
        self.ranges.iter().map_while(next).collect()
    }

    /// The ranges to count next, by their position; none once the result is known.
    fn wanted(&self) -> Vec<(usize, TextRange)> {
        let certain = self.certain();
        let Some(start) = certain.last().map_or(Some(self.start), |last| last.end) else {
            return Vec::new();
        };
        let mut wanted = Vec::new();
        for (at, (end, counts)) in self.ranges.iter().enumerate().skip(certain.len()) {
            let (start, is_exact) = match at.checked_sub(1).map(|before| &self.ranges[before]) {
                Some((nominal, _)) if at > certain.len() && counts.is_empty() => (*nominal, false),
                Some((_, before)) if at > certain.len() => {
                    let mut ends = before.values().filter_map(|count| count.end);
                    match ends.find(|end| !counts.contains_key(end)) {
                        Some(end) if counts.len() < GUESSES_MAX => (end, true),
                        _ => continue,
                    }
                }
                _ => (start, true),
            };
            wanted.push((
                at,
                TextRange {
                    bytes: start..*end,
                    is_exact,
                },
            ));
        }
        wanted
    }

    /// The parts of a file of this size; None if it cannot be split.
    fn parts(&self, file_bytes: u64) -> Option<Vec<FilePart>> {
        let (mut parts, mut first_row, mut first_line) = (Vec::new(), 0, self.first_line);
        let certain = self.certain();
        for count in &certain {
            parts.push(FilePart {
                bytes: count.start..count.end?,
                shared: std::iter::once(0..HEAD_BYTES.min(file_bytes)).collect(),
                first_row,
                first_line,
                row_groups: None,
            });
            (first_row, first_line) = (first_row + count.rows, first_line + count.lines);
        }
        parts.retain(|part| !part.bytes.is_empty());
        (certain.last()?.end == Some(file_bytes)).then_some(parts)
    }
}
