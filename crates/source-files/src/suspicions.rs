//! Warns where the names of files suggest that they mean something else than what is applied.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use tidegate_change::{Result, Warning, WarningCode};

use crate::listing::Landed;
use crate::{FileReader, Pending};

/// A warning if the parts of one export have different times of day after their date, which has eight digits.
pub(crate) fn of_times(version: &str, parts: &[&str]) -> Option<Warning> {
    let date: String = version
        .chars()
        .filter(char::is_ascii_digit)
        .take(8)
        .collect();
    let times: BTreeSet<_> = parts
        .iter()
        // `part-10-of-12` is not a time.
        .map(|name| series_of(name).map_or(*name, |(prefix, _)| prefix))
        .filter_map(|name| time_after(name, &date))
        .collect();
    // Part numbers start with zeros.
    if date.len() < 8 || times.len() < 2 || times.first()?.starts_with("00") {
        return None;
    }
    let message = "files of one date have different times, but were applied as parts of one export; if each is \
                   a full export, use snapshot_version_type timestamp and times such as T0900 or _090000";
    Some(Warning::new(WarningCode::AmbiguousExport, message).at(*parts.last()?))
}

fn time_after(name: &str, date: &str) -> Option<String> {
    let runs: Vec<_> = name
        .split(|c: char| !c.is_ascii_digit())
        .filter(|run| !run.is_empty())
        .collect();
    let rest = (0..runs.len()).find_map(|at| match &runs[at..] {
        [whole, rest @ ..] if *whole == date => Some(rest),
        [year, month, day, rest @ ..] if [*year, *month, *day].concat() == date => Some(rest),
        _ => None,
    })?;
    let time = match rest {
        [time, ..] if matches!(time.len(), 4 | 6) => (*time).to_owned(),
        [hour, minute, ..] if hour.len() == 2 && minute.len() == 2 => [*hour, *minute].concat(),
        _ => return None,
    };
    (&time[..2] < "24" && &time[2..4] < "60").then_some(time)
}

/// A warning if names such as `orders-00001-of-00003.csv` count more parts than an export has. A gap in plain part
/// numbers shows nothing, because Spark writes no file for an empty partition.
pub(crate) fn of_missing_parts(parts: &[&str]) -> Option<Warning> {
    let mut counts = BTreeMap::<_, usize>::new();
    for series in parts.iter().filter_map(|name| series_of(name)) {
        *counts.entry(series).or_default() += 1;
    }
    let ((prefix, total), found) = counts
        .into_iter()
        .find(|((_, total), found)| found < total)?;
    let message = "an export has fewer parts than their names specify, so the rows of the others count as deleted \
                   until they arrive; raise source.settle, or export it again";
    Some(
        Warning::new(WarningCode::AmbiguousExport, message)
            .at(format!("{found} of {total} files {prefix}*")),
    )
}

/// For a file that is named `PREFIX1-of-3`, its path before the part number, and the number of parts.
fn series_of(name: &str) -> Option<(&str, usize)> {
    let (before, after) = name
        .rsplit_once("-of-")
        .or_else(|| name.rsplit_once("_of_"))?;
    let prefix = before.trim_end_matches(|c: char| c.is_ascii_digit());
    let number = &before[prefix.len()..];
    let total = after.split(['.', '-', '_']).next()?;
    if after.contains('/') {
        return None;
    }
    // Neither holds for `week-07-of-2026`.
    let is_padded = number.len() == total.len() && total.starts_with('0');
    let is_part = is_padded || prefix.trim_end_matches(['-', '_']).ends_with("part");
    Some((prefix, total.parse().ok().filter(|_| is_part)?))
}

/// A warning if an export without a scope lacks a partition directory of the previous one.
pub(crate) fn of_partitions(previous: &[&str], parts: &[&str]) -> Option<Warning> {
    let present: BTreeSet<_> = parts.iter().flat_map(|name| partitions(name)).collect();
    let mut earlier = previous.iter().flat_map(|name| partitions(name));
    let lacking = earlier.find(|own| !present.contains(own))?;
    let message = "an export lacks a partition directory of the previous one, so its rows were deleted; if \
                   partitions are exported separately, set scope_by and export them again";
    Some(Warning::new(WarningCode::AmbiguousExport, message).at(lacking))
}

/// The `column=value` directories that are not part of a date.
fn partitions(name: &str) -> impl Iterator<Item = &str> {
    name.rsplit('/').skip(1).filter(|part| {
        part.split_once('=').is_some_and(|(column, value)| {
            let is_dated = value.bytes().take(4).filter(u8::is_ascii_digit).count() == 4;
            !is_dated && !["month", "day", "hour", "minute", "version", "run"].contains(&column)
        })
    })
}

/// The markers whose directories have no data file at any depth.
pub(crate) fn lone_markers(mut markers: Vec<Landed>, files: &[Landed]) -> Vec<Landed> {
    if markers.is_empty() {
        return markers;
    }
    let names = files.iter().map(|file| file.name.as_str());
    let occupied: HashSet<&str> = names
        .flat_map(|name| name.match_indices('/').map(|(at, _)| &name[..at]))
        .collect();
    markers.retain(|own| {
        let parent = own.name.rsplit_once('/');
        parent.is_some_and(|(directory, _)| !occupied.contains(directory))
    });
    markers
}

impl FileReader<'_> {
    /// A warning if the table has applied the same file one directory higher, as before it was archived.
    pub(crate) fn suspect_move(&self, table: &str, pending: &Pending) -> Option<Warning> {
        let (ledger, digest) = (self.ledgers.get(table)?, pending.digest.as_ref()?);
        let parts: Vec<_> = pending.file.name.split('/').collect();
        let is_origin = |at: usize| {
            let name = [&parts[..at], &parts[at + 1..]].concat().join("/");
            !parts[at].contains('=') && ledger.has_version(&format!("{name}\t\t"), digest, None)
        };
        let message = "a file was moved into a subdirectory of the source and applied again, which duplicates the \
                       rows of an append table; archive outside source.path, or in a directory that starts with `_`";
        let warning = || Warning::new(WarningCode::FileMoved, message).at(&*pending.file.name);
        (0..parts.len() - 1).any(is_origin).then(warning)
    }

    /// Warns of empty DMS load files that had rows when they were applied.
    pub(crate) async fn suspect_reloads(&mut self, emptied: Vec<Landed>) -> Result<()> {
        for file in emptied {
            let (prefix, entry) = (
                format!("{}\t\t", file.name),
                format!("{}\temptied\t{}", file.name, file.stamp),
            );
            for target in self.session.spec.targets(&file.directory()) {
                let ledger = self.ledgers.get_mut(&target.name);
                let Some(ledger) = ledger
                    .filter(|own| own.last_with_prefix(&prefix).is_some() && !own.contains(&entry))
                else {
                    continue;
                };
                ledger.defer(vec![entry.clone()]);
                let message = "an applied full load was replaced by an empty one, which deletes no rows; resync \
                               the table with --snapshot-position";
                let warning = Warning::new(WarningCode::Resnapshot, message).at(&*file.name);
                self.session.warn(Some(&target.name), warning).await?;
            }
        }
        Ok(())
    }
}
