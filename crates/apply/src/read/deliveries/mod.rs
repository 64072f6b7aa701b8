//! Distinguishes files with the same name in append tables (R-K7).
//!
//! A row's key is its file name, record number and content digest. A file is a redelivery only if it equals or
//! extends an earlier file of that name. Any other file gets a salt that is added to its digests, so that records
//! which happen to match are kept. The first file of a name has salt 0.
//!
//! - `fingerprint`: the checksums that reading computes.
//! - `history`: the earlier files of one name, and the decision.
//! - `identity`: the columns that identify records after a column change.
//! - `twins`: records that nothing tells apart.
//! - `stored`: the histories in the Delta log.

mod fingerprint;
mod history;
pub(crate) mod identity;
mod stored;
pub(crate) mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryBuilder};
use serde::{Deserialize, Serialize};
use tidegate_change::position::FileKey;
use tidegate_change::spec::TableMode;
use tidegate_change::{Result, Warning, WarningCode, Warnings};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::DomainMetadata;

pub(crate) use self::fingerprint::Fingerprint;
use self::history::Salts;
use self::identity::FormerColumns;
use self::stored::{Histories, name_id};
use crate::work::Work;

/// How one round of reading identifies the rows of files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Deliveries {
    /// The name id of each source. Empty unless the table is an append table.
    names: Vec<u64>,
    /// The number of the source that `names` starts with.
    #[serde(default)]
    first_source: u32,
    /// By name id: record numbers at which checksums are split, for comparison with earlier files.
    cuts: BTreeMap<u64, BTreeSet<u64>>,
    /// By source.
    salts: BTreeMap<u32, Salts>,
    #[serde(default)]
    pub(crate) former_columns: FormerColumns,
    /// Only the coordinator needs these.
    #[serde(skip)]
    known: Arc<Histories>,
}

/// The outcome of comparing a batch's files with earlier ones.
#[derive(Debug)]
pub(crate) enum Comparison {
    /// The files must be read again, with other salts or cuts.
    ReadAgain(Deliveries),
    /// The keys are final; the commit must include these domains.
    Final(Vec<DomainMetadata>),
}

/// Removes what depends on the digests of the stored records. The next batch recovers the histories from the rows.
pub(crate) fn forget(snapshot: &TableSnapshot) -> Vec<DomainMetadata> {
    let names = snapshot.domains.names();
    let stale = names.filter(|name| {
        stored::DOMAIN.includes(name.as_ref()) || identity::DOMAIN.includes(name.as_ref())
    });
    stale.map(DomainMetadata::unset).collect()
}

impl Deliveries {
    /// Loads the histories of a batch's file names.
    pub(crate) async fn load(work: &Work) -> Result<Self> {
        if work.resolved.spec.mode != TableMode::Append {
            return Ok(Self::default());
        }
        let names: Vec<u64> = work
            .sources
            .iter()
            .map(|source| name_id(source.name.as_bytes()))
            .collect();
        let known = Box::pin(Histories::load(&work.root, &work.snapshot, &names)).await?;
        let cuts = names
            .iter()
            .filter_map(|name| Some((*name, known.get(*name)?.cuts().collect())));
        Ok(Self {
            cuts: cuts.collect(),
            names,
            first_source: 0,
            salts: BTreeMap::new(),
            former_columns: work.snapshot.domain(identity::DOMAIN)?,
            known: Arc::new(known),
        })
    }

    fn name(&self, source: u32) -> Option<&u64> {
        let position = source.checked_sub(self.first_source)?;
        self.names.get(position as usize)
    }

    /// The part that a reader of these sources needs; None unless the table is an append table.
    pub(crate) fn for_sources(&self, sources: RangeInclusive<u32>) -> Option<Self> {
        let names = sources.clone().map(|source| self.name(source).copied());
        let names: Vec<u64> = names.collect::<Option<_>>()?;
        let cuts = names
            .iter()
            .filter_map(|name| Some((*name, self.cuts.get(name)?.clone())));
        let salts = self.salts.range(sources.clone());
        let salts = salts.map(|(source, salts)| (*source, salts.clone()));
        Some(Self {
            cuts: cuts.collect(),
            names,
            first_source: *sources.start(),
            salts: salts.collect(),
            former_columns: self.former_columns.clone(),
            known: Arc::default(),
        })
    }

    /// Adds the keys of a source's valid events to its fingerprint, and salts them.
    pub(crate) fn identify(
        &self,
        source: u32,
        keys: &mut [ArrayRef],
        fingerprint: &mut Fingerprint,
    ) {
        let (Some(name), [keys]) = (self.name(source), keys) else {
            return;
        };
        let Some(unsalted) = keys.as_binary_opt::<i32>() else {
            return;
        };
        let cuts = self.cuts.get(name);
        for key in unsalted.iter().flatten().filter_map(FileKey::parse) {
            fingerprint.add(&key, cuts);
        }
        if let Some(salts) = self.salts.get(&source) {
            let mut salted = BinaryBuilder::new();
            for bytes in unsalted {
                match bytes.and_then(FileKey::parse) {
                    Some(key) => salted.append_value(key.salted(salts.at(key.record))),
                    None => salted.append_option(bytes),
                }
            }
            *keys = Arc::new(salted.finish());
        }
    }

    /// Decides which files are redeliveries.
    pub(crate) fn compare(
        &self,
        mut files: Vec<(u32, Fingerprint)>,
        warnings: &mut Warnings,
    ) -> Result<Comparison> {
        let mut histories = Histories::clone(&self.known);
        let mut next = Self {
            salts: BTreeMap::new(),
            ..self.clone()
        };
        // Shorter files first, so that a longer one in the same batch can extend them.
        files.sort_by_key(|(source, file)| (file.end(), *source));
        for (source, file) in files.iter().filter(|(_, file)| file.end() > 0) {
            let Some(name) = self.name(*source) else {
                continue;
            };
            let history = histories.entry(*name);
            for cut in history.cuts() {
                next.cuts.entry(*name).or_default().insert(cut);
            }
            if history.is_revised_by(file) {
                warnings.push(Warning::new(
                    WarningCode::FileNameReused,
                    "a file has the name and some of the records of an earlier one, but is neither a copy nor an extension, so they were appended again; if it is a correction, restore the table to the version before the earlier file, otherwise give files unique names",
                ));
            }
            match history.admit(file) {
                Some(salts) if salts.is_empty() => {}
                Some(salts) => _ = next.salts.insert(*source, salts),
                None => warnings.push(Warning::new(
                    WarningCode::FileNameReused,
                    "an earlier version stored rows under this file name without checksums, so records with the same number and values count as duplicates; give new files unique names",
                )),
            }
        }
        Ok(match next.salts == self.salts && next.cuts == self.cuts {
            true => Comparison::Final(histories.changes_from(&self.known)?),
            false => Comparison::ReadAgain(next),
        })
    }
}
