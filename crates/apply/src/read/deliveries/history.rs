//! The files that were delivered under one name.

use serde::{Deserialize, Serialize};

use super::fingerprint::{Fingerprint, Ranges, Sample, end_of};

/// Most files remembered for a name. A salt derives from the content, so an exact copy of a forgotten file still
/// gets the same keys, unless that file extended another.
const DELIVERIES_MAX: usize = 256;

/// Pairs of a record number and the salt that applies from there on, ascending.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Salts(Vec<(u64, u64)>);

impl Salts {
    pub(super) fn at(&self, record: u64) -> u64 {
        self.0
            .iter()
            .rfind(|(from, _)| *from <= record)
            .map_or(0, |(_, salt)| *salt)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Delivery {
    records: Ranges,
    sum: u64,
    #[serde(default, skip_serializing_if = "Salts::is_empty")]
    salts: Salts,
    /// Whether a longer file already continues this one under its last salt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    extended: bool,
    #[serde(default, skip_serializing_if = "Sample::is_empty")]
    sample: Sample,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    files: Vec<Delivery>,
    /// Files with fewer records may have been stored before histories were kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unknown_below: Option<u64>,
}

impl History {
    /// The history of stored rows that form one file.
    pub(super) fn recovered(records: Ranges, sum: u64) -> Self {
        Self {
            unknown_below: Some(end_of(&records)),
            files: vec![Delivery {
                records,
                sum,
                ..Delivery::default()
            }],
        }
    }

    /// The history of stored rows from several files, which can no longer be separated.
    pub(super) fn unknown() -> Self {
        Self {
            files: Vec::new(),
            unknown_below: Some(u64::MAX),
        }
    }

    pub(super) fn cuts(&self) -> impl Iterator<Item = u64> {
        self.files
            .iter()
            .flat_map(|file| &file.records)
            .flat_map(|(start, end)| [*start, *end])
    }

    /// Whether a file is a copy or an extension of an earlier one.
    pub(super) fn is_contained_in(&self, file: &Fingerprint) -> bool {
        self.files
            .iter()
            .any(|earlier| file.sum(&earlier.records) == earlier.sum)
    }

    /// Whether a file continues an earlier one in any way, or may do so, and therefore needs the same kind of keys.
    pub(super) fn may_know(&self, file: &Fingerprint) -> bool {
        self.is_contained_in(file)
            || self.unknown_below.is_some_and(|end| file.end() < end)
            || self
                .files
                .iter()
                .any(|earlier| file.sum(&earlier.records) == 0)
    }

    /// None unless a file repeats records of an earlier one without being a copy or an extension of any, as a corrected
    /// file does. It is true if the file repeats most of them.
    pub(super) fn revision_by(&self, file: &Fingerprint) -> Option<bool> {
        let is_contained = |earlier: &Delivery| file.sum(&earlier.records) == earlier.sum;
        let is_known = |earlier: &Delivery| {
            (is_contained(earlier) && end_of(&earlier.records) == file.end())
                || file.sum(&earlier.records) == 0
        };
        if self.files.iter().any(is_known) {
            return None;
        }
        let others = self.files.iter().filter(|earlier| !is_contained(earlier));
        let shared = others.map(|earlier| earlier.sample.shared_with(&file.sample));
        shared
            .filter(|(count, _)| *count > 0)
            .map(|(_, is_most)| is_most)
            .max()
    }

    /// Records a file and returns its salts; None if it cannot be compared, and stays unsalted.
    pub(super) fn admit(&mut self, file: &Fingerprint) -> Option<Salts> {
        if self.unknown_below.is_some_and(|end| file.end() < end) {
            return None;
        }
        let sum = file.sum(&[(0, u64::MAX)]);
        let contained = self
            .files
            .iter_mut()
            .filter(|earlier| file.sum(&earlier.records) == earlier.sum);
        let mut salts = Salts::default();
        if let Some(earlier) = contained.max_by_key(|earlier| end_of(&earlier.records)) {
            let end = end_of(&earlier.records);
            salts = earlier.salts.clone();
            if file.end() == end {
                return Some(salts);
            }
            if std::mem::replace(&mut earlier.extended, true) {
                salts.0.push((end, sum));
            }
        } else if let Some(earlier) = self
            .files
            .iter()
            .find(|earlier| file.sum(&earlier.records) == 0)
        {
            // Only records that the earlier file lacks: its rejects are being replayed.
            return Some(earlier.salts.clone());
        } else if !self.files.is_empty() {
            salts.0.push((0, sum));
        }
        if self.files.len() >= DELIVERIES_MAX {
            // The first file stays: its salt does not derive from its content.
            self.files.remove(1);
        }
        self.files.push(Delivery {
            records: file.ranges.clone(),
            sum,
            salts: salts.clone(),
            extended: false,
            sample: file.sample.clone(),
        });
        Some(salts)
    }
}
