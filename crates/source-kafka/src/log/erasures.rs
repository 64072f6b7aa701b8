//! Dates the records of a batch, so that a table drops those that were waiting when their keys were erased.
//!
//! A batch's source has one time. Suppose that a table has erased keys at 12:00, and then reads offsets 10 to 19, of
//! which 15 is the first record after 12:00. It receives two sources: 10 to 14, and 15 to 19.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use tidegate_apply::SourceInput;
use tidegate_change::{Error, Result};
use tidegate_stream::host::blocking;

use super::{Events, SelectedLines, are_null};

/// The offsets at which the latest time of a partition's records rose, each with that time. Producers' times need not be
/// in order, so a record counts as no earlier than those before it.
#[derive(Debug, Default)]
pub(crate) struct RecordTimes(Vec<(i64, i64)>);

impl RecordTimes {
    pub(crate) fn note(&mut self, offset: i64, time_ms: Option<i64>) {
        let latest_ms = self.0.last().map_or(0, |(_, time_ms)| *time_ms);
        if let Some(time_ms) = time_ms.filter(|time_ms| *time_ms > latest_ms) {
            self.0.push((offset, time_ms));
        }
    }

    fn at(&self, offset: i64) -> Option<i64> {
        let count = self.0.partition_point(|(first, _)| *first <= offset);
        self.0[..count].last().map(|(_, time_ms)| *time_ms)
    }

    fn first_after(&self, time_ms: i64) -> Option<i64> {
        let count = self.0.partition_point(|(_, own)| *own <= time_ms);
        self.0.get(count).map(|(offset, _)| *offset)
    }
}

/// Cuts the lines at the offset that their partition had reached at each erasure. Returns each part with its time.
pub(super) async fn cut_at_erasures(
    events: &dyn Events,
    mut lines: SelectedLines,
    times: &RecordTimes,
    erasures: &BTreeSet<i64>,
) -> Result<Vec<(SelectedLines, Option<i64>)>> {
    let mut parts = Vec::new();
    loop {
        let written_ms = times.at(lines.first_offset);
        let next_erasure = written_ms.and_then(|time_ms| erasures.range(time_ms..).next());
        let later = match next_erasure.and_then(|erased_ms| times.first_after(*erased_ms)) {
            Some(end) => events.starting_at(end).await?,
            None => None,
        };
        let Some(later) = later else {
            parts.push((lines, written_ms));
            return Ok(parts);
        };
        let later_bytes = later.input.bytes().ok_or_else(not_lines)?;
        parts.push((without_end(lines, later_bytes).await?, written_ms));
        lines = later;
    }
}

fn not_lines() -> Error {
    Error::internal("expected records in memory or in a spool")
}

/// The lines without their last bytes.
async fn without_end(lines: SelectedLines, end_bytes: u64) -> Result<SelectedLines> {
    let bytes = lines.input.bytes().ok_or_else(not_lines)? - end_bytes;
    let (are_null, input) = match lines.input {
        SourceInput::Bytes(all) => {
            let start = all.slice(..bytes as usize);
            (are_null(&start), SourceInput::Bytes(start))
        }
        SourceInput::Path(spool) => {
            let path = spool.with_file_name(format!("records-{}-{bytes}", lines.first_offset));
            blocking(move || {
                let copied = copy_start(&spool, &path, bytes);
                let are_null = copied.map_err(|e| Error::io(path.display(), e))?;
                Ok((are_null, SourceInput::Path(path)))
            })
            .await?
        }
        _ => return Err(not_lines()),
    };
    Ok(SelectedLines {
        first_offset: lines.first_offset,
        input,
        are_null,
    })
}

/// Returns whether none of the copied records has a value.
fn copy_start(source: &Path, target: &Path, bytes: u64) -> io::Result<bool> {
    let mut lines = BufReader::new(File::open(source)?.take(bytes));
    let mut copy = BufWriter::new(File::create(target)?);
    let (mut line, mut has_value) = (Vec::new(), false);
    while lines.read_until(b'\n', &mut line)? > 0 {
        has_value |= !are_null(&line);
        copy.write_all(&line)?;
        line.clear();
    }
    copy.flush()?;
    Ok(!has_value)
}
