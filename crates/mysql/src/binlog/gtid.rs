//! Global transaction identifiers, and sets of them.

use std::collections::BTreeMap;
use std::fmt;

use bytes::BufMut;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use crate::wire::malformed;

/// The UUID of the server where a transaction began, and its tag, which is usually empty.
pub(crate) type Origin = (u128, String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gtid {
    pub(crate) origin: Origin,
    /// From 1 to 2⁶³ - 1.
    pub(crate) number: u64,
}

/// By origin: sorted ranges of numbers that do not touch, each from its start up to, but not at, its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct GtidSet(BTreeMap<Origin, Vec<(u64, u64)>>);

impl GtidSet {
    pub(crate) fn of(gtid: &Gtid) -> Self {
        let mut set = Self::default();
        set.insert(gtid);
        set
    }

    /// All numbers of one origin before `end`.
    pub(crate) fn before(origin: &Origin, end: i64) -> Self {
        let mut set = Self::default();
        set.insert_range(origin, 1, end.cast_unsigned());
        set
    }

    /// The first origin, and the end of its first range.
    pub(crate) fn first_gap(&self) -> Option<Gtid> {
        let (origin, ranges) = self.0.first_key_value()?;
        Some(Gtid {
            origin: origin.clone(),
            number: ranges.first()?.1,
        })
    }

    /// Moves the end of the first range.
    pub(crate) fn extend_to(&mut self, end: i64) {
        if let Some(range) = self
            .0
            .values_mut()
            .next()
            .and_then(|ranges| ranges.first_mut())
        {
            range.1 = end.cast_unsigned();
        }
    }

    pub(crate) fn count(&self) -> i64 {
        let sizes = self
            .0
            .values()
            .flatten()
            .map(|(start, end)| (end - start).cast_signed());
        sizes.fold(0, i64::saturating_add)
    }

    pub(crate) fn contains(&self, gtid: &Gtid) -> bool {
        let mut ranges = self.0.get(&gtid.origin).into_iter().flatten().rev();
        ranges.any(|(start, end)| (*start..*end).contains(&gtid.number))
    }

    pub(crate) fn insert(&mut self, gtid: &Gtid) {
        match self.0.get_mut(&gtid.origin).and_then(|own| own.last_mut()) {
            Some((_, end)) if *end == gtid.number => *end += 1,
            _ => self.insert_range(&gtid.origin, gtid.number, gtid.number + 1),
        }
    }

    fn insert_range(&mut self, origin: &Origin, mut start: u64, mut end: u64) {
        let ranges = self.0.entry(origin.clone()).or_default();
        let first = ranges.partition_point(|own| own.1 < start);
        let after = ranges.partition_point(|own| own.0 <= end);
        for touched in ranges.drain(first..after) {
            (start, end) = (start.min(touched.0), end.max(touched.1));
        }
        ranges.insert(first, (start, end));
    }

    /// The GTIDs that another set lacks.
    pub(crate) fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for (origin, ranges) in &self.0 {
            for (mut start, end) in ranges.iter().copied() {
                let holes = other.0.get(origin).into_iter().flatten();
                for (from, to) in holes.copied().chain([(end, end)]) {
                    if start < from.min(end) {
                        rest.insert_range(origin, start, from.min(end));
                    }
                    start = start.max(to);
                }
            }
        }
        rest
    }

    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.without(other).0.is_empty()
    }

    /// The form in `COM_BINLOG_DUMP_GTID`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (count, mut bytes) = (self.0.len() as u64, Vec::new());
        let has_tags = self.0.keys().any(|(_, tag)| !tag.is_empty());
        bytes.put_u64_le(if has_tags {
            1 << 56 | count << 8 | 1
        } else {
            count
        });
        for ((uuid, tag), ranges) in &self.0 {
            bytes.put_u128(*uuid);
            if has_tags {
                bytes.put_u8((tag.len() as u8) << 1);
                bytes.put_slice(tag.as_bytes());
            }
            bytes.put_u64_le(ranges.len() as u64);
            for (start, end) in ranges {
                bytes.put_u64_le(*start);
                bytes.put_u64_le(*end);
            }
        }
        bytes
    }
}

impl TryFrom<String> for GtidSet {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        let (mut set, invalid) = (Self::default(), || malformed("GTID set"));
        for member in text.split(',').map(str::trim).filter(|own| !own.is_empty()) {
            let mut parts = member.split(':');
            let uuid = parts.next().unwrap_or_default().replace('-', "");
            let mut origin = (
                u128::from_str_radix(&uuid, 16).map_err(|_| invalid())?,
                String::new(),
            );
            for part in parts {
                if !part.starts_with(|first: char| first.is_ascii_digit()) {
                    origin.1 = part.to_owned();
                    continue;
                }
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                match (first.parse::<i64>(), last.parse::<i64>()) {
                    (Ok(first), Ok(last)) if first <= last => {
                        set.insert_range(&origin, first.cast_unsigned(), last.cast_unsigned() + 1);
                    }
                    _ => return Err(invalid()),
                }
            }
        }
        Ok(set)
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, ((uuid, tag), ranges)) in self.0.iter().enumerate() {
            let mut text = format!("{uuid:032x}");
            [20, 16, 12, 8]
                .into_iter()
                .for_each(|at| text.insert(at, '-'));
            let (comma, colon) = (
                if index > 0 { "," } else { "" },
                if tag.is_empty() { "" } else { ":" },
            );
            write!(f, "{comma}{text}{colon}{tag}")?;
            for (start, end) in ranges {
                write!(f, ":{start}-{}", end - 1)?;
            }
        }
        Ok(())
    }
}

impl From<GtidSet> for String {
    fn from(set: GtidSet) -> Self {
        set.to_string()
    }
}
