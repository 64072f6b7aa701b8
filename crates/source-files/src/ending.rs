//! How a file ends: inside a record, or in a line that its writer may still continue.

use std::ops::Range;

use futures::{StreamExt, stream};
use serde::de::IgnoredAny;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_decode::uncompressed_name;
use tidegate_engine::input::ledgers::OPEN_LINE;
use tidegate_stream::host::Host;
use xxhash_rust::xxh3::xxh3_64;

use crate::Pending;
use crate::ledger::Ledger;
use crate::listing::Landed;
use crate::versions;

/// Bytes at the end of a local file and of an object that are checked for a partial record.
const TAIL_BYTES: (u64, u64) = (1 << 20, 64 << 10);
/// Bytes by which a later version of a file is recognized as a continuation.
const SEAM_BYTES: u64 = 64;
const CONCURRENT_READS: usize = 16;
/// Formats in which a partial record fails to decode, as it does in a compressed file.
const SELF_DELIMITING: [&str; 5] = [".parquet", ".avro", ".json", ".jsonl", ".ndjson"];
/// Begins the ledger entries that record how a table's CSV files end. The one with the greatest number counts.
const HABIT: &str = "\tline breaks\t";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    Complete,
    /// Parquet without its footer, or JSON in the middle of a record.
    Truncated,
    /// Text without a final line break, with a hash of its last bytes. Only a later version shows whether it was cut.
    OpenLine(u64),
}

/// Reads the endings that are not known yet. A file that cannot be read reports its error when it is applied.
pub(crate) async fn inspect(host: &Host, files: Vec<&mut Pending>) {
    let mut reads = Vec::new();
    for pending in files.into_iter().filter(|own| own.ending.is_none()) {
        reads.push(async move { pending.ending = read(host, &pending.file).await.ok() });
    }
    let reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS);
    reads.collect::<()>().await;
}

/// Whether a cut through a file of this name could go unnoticed.
pub(crate) fn may_be_csv(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    uncompressed_name(&name) == name && !SELF_DELIMITING.iter().any(|suffix| name.ends_with(suffix))
}

/// The number of times that the table's habit has changed, and whether its latest CSV file ended with a line break.
fn habit(ledger: &Ledger) -> Option<(u64, bool)> {
    let (number, has_break) = ledger.last_with_prefix(HABIT)?.split_once('\t')?;
    Some((number.parse().ok()?, has_break.parse().ok()?))
}

/// Whether a CSV file without a final line break is unusual for a table, and therefore probably unfinished.
pub(crate) fn expects_line_break(ledger: &Ledger) -> bool {
    matches!(habit(ledger), Some((_, true)))
}

/// The ledger entry for a file that changes the table's habit.
pub(crate) fn habit_entry(ledger: Option<&Ledger>, pending: &Pending) -> Option<String> {
    let file = &pending.file;
    let ending = pending
        .ending
        .filter(|_| file.bytes > 0 && may_be_csv(&file.name))?;
    let has_break = matches!(ending, Ending::Complete);
    let number = match ledger.and_then(habit) {
        Some((_, usual)) if usual == has_break => return None,
        Some((number, _)) => number + 1,
        None => 0,
    };
    Some(format!("{HABIT}{number:010}\t{has_break}"))
}

async fn read(host: &Host, file: &Landed) -> Result<Ending> {
    let tail_bytes = match file.is_local() {
        true => TAIL_BYTES.0,
        false => TAIL_BYTES.1,
    };
    let start = file.bytes.saturating_sub(tail_bytes);
    let tail = file.read_range(host, start..file.bytes).await?;
    Ok(match start {
        0 => classify(&tail, &tail),
        _ => classify(&file.read_range(host, 0..4).await?, &tail),
    })
}

fn classify(head: &[u8], tail: &[u8]) -> Ending {
    let last = tail.rsplit(is_line_break).next().unwrap_or_default();
    // In UTF-16, a zero follows the line break.
    let last = last.strip_prefix(b"\0").unwrap_or(last);
    let is_truncated = if head.starts_with(b"PAR1") {
        tail.len() < 12 || !tail.ends_with(b"PAR1")
    } else if head.starts_with(b"{") {
        last.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(last).is_err()
    } else if last.is_empty() {
        false
    } else {
        let start = tail.len().saturating_sub(SEAM_BYTES as usize);
        return Ending::OpenLine(xxh3_64(&tail[start..]));
    };
    match is_truncated {
        true => Ending::Truncated,
        false => Ending::Complete,
    }
}

fn is_line_break(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// The start of the ledger entries that describe a file's open last lines.
fn prefix(file: &Landed) -> String {
    format!("{OPEN_LINE}{}\t", file.name)
}

/// The ledger entries for a file's ending, and a warning if the file continues a line that was already applied.
pub(crate) async fn compare(
    host: &Host,
    ledger: Option<&Ledger>,
    pending: &Pending,
) -> Result<(Vec<String>, Option<Warning>)> {
    let (file, prefix) = (&pending.file, prefix(&pending.file));
    let (mut entries, mut warning) = (Vec::from_iter(habit_entry(ledger, pending)), None);
    if let Some(Ending::OpenLine(hash)) = pending.ending {
        let hash = versions::marked(&hash.to_string(), file);
        entries.push(format!("{prefix}{:020}\t{hash}", file.bytes));
    }
    // The longest earlier version, unless its entry is followed by the one that marks it as reported.
    let earlier = ledger.and_then(|ledger| ledger.last_with_prefix(&prefix));
    let parsed = earlier.and_then(|entry| {
        let (bytes, hash) = entry.split_once('\t')?;
        (!hash.contains('\t')).then_some((entry, bytes.parse::<u64>().ok()?, hash))
    });
    if let Some((entry, bytes, hash)) = parsed.filter(|(_, bytes, _)| *bytes < file.bytes) {
        let range: Range<u64> = bytes.saturating_sub(SEAM_BYTES)..bytes + 1;
        let seam = file.read_range(host, range).await?;
        if let Some((next, before)) = seam.split_last()
            && ledger.is_some_and(|ledger| {
                versions::matches(hash, &xxh3_64(before).to_string(), None, &ledger.keys)
            })
            && !is_line_break(next)
        {
            let cause = "a file grew after its partial last line was applied, which may have left a row with a cut key or value";
            let remedy = "restore the table to the version before that file, which undoes all later changes of its rows; \
                          the pipeline then applies that file whole, and its later files again";
            let position = format!("{} byte {bytes}", file.name);
            warning = Some(
                Warning::new(WarningCode::PartialRecord, cause)
                    .with_remedy(remedy)
                    .about(&position)
                    .at(position),
            );
            entries.push(format!("{prefix}{entry}\treported"));
        }
    }
    Ok((entries, warning))
}
