//! Warns where the names of files suggest that they mean something else than what is applied.

use std::collections::{BTreeSet, HashSet};

use tidegate_change::{Warning, WarningCode};
use tidegate_decode::part_series;

use crate::FileReader;
use crate::listing::Landed;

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
        .map(|name| part_series(name).map_or(*name, |(prefix, _)| prefix))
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
    /// Stops the tables of empty DMS load files that had rows when they were applied. Every survey stops them again.
    pub(crate) async fn suspect_reloads(&mut self, emptied: Vec<Landed>) {
        self.emptied_loads.clear();
        for file in emptied {
            let (prefix, entry) = (
                format!("{}\t\t", file.name),
                format!("{}\temptied\t{}", file.name, file.stamp),
            );
            for target in self.session.spec.targets(&file.directory()) {
                let ledger = self.ledgers.get(&target.name);
                if !ledger.is_some_and(|own| {
                    own.last_with_prefix(&prefix).is_some() && !own.contains(&entry)
                }) {
                    continue;
                }
                let cause =
                    "an applied full load was replaced by an empty one, which deletes no rows";
                let remedy = "resync the table with --snapshot-position, which deletes every row that \
                              the snapshot lacks";
                let warning = Warning::new(WarningCode::SecondSnapshot, cause)
                    .with_remedy(remedy)
                    .about(format!("{} {}", file.name, file.stamp))
                    .at(&*file.name);
                if let Err(error) = self.session.stop_or_warn(&target.name, warning).await {
                    self.session.stops_mut().fail(&target.name, &error);
                    self.emptied_loads.insert(file.name.clone(), file.clone());
                } else if let Some(ledger) = self.ledgers.get_mut(&target.name) {
                    ledger.defer(vec![entry.clone()]);
                    self.session.stops_mut().succeed(&target.name);
                }
            }
        }
    }
}
