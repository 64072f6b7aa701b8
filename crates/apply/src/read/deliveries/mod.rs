//! Distinguishes files with the same name in append tables (R-K7).
//!
//! A row's key is its file name, record number and content digest. A file that a ledger has admitted has a tag after its name,
//! which tells it from all other files.
//!
//! Input without a path has no tag, and neither had any file before protocol 13. Such a file is a redelivery only if it equals
//! or extends an earlier file of that name. Any other file gets a salt that is added to its digests, so that records which
//! happen to match are kept. The first file of a name has salt 0. A tagged file that continues such a file loses its tag.
//!
//! - `fingerprint`: the checksums that reading computes.
//! - `history`: the earlier files of one name, and the decision.
//! - `identity`: the columns that identify records after a column change.
//! - `tags`: the names of tagged files, and their stored rows.
//! - `repeats`: equal records at a log position that chunks or batches divide.
//! - `twins`: records that nothing tells apart.
//! - `stored`: the histories in the Delta log.

mod fingerprint;
mod history;
pub(crate) mod identity;
pub(crate) mod repeats;
mod stored;
pub(crate) mod tags;
pub(crate) mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryBuilder};
use serde::{Deserialize, Serialize};
use tidegate_change::position::FileKey;
use tidegate_change::spec::TableMode;
use tidegate_change::{Result, Warning, WarningCode, Warnings};
use tidegate_decode::uncompressed_name;
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::{Domain, TableSnapshot};

pub(crate) use self::fingerprint::Fingerprint;
use self::history::{History, Salts};
use self::identity::FormerColumns;
use self::stored::{Histories, name_id};
use self::tags::{rows_by_tag, tagged_name};
use crate::work::Work;

/// What a tag adds to a key.
const TAG_BYTES: usize = 17;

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
    /// By source: the name with a tag that its keys get.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    tagged: BTreeMap<u32, String>,
    /// Only the coordinator needs these.
    #[serde(skip)]
    known: Arc<Histories>,
    /// By tagged source. Only the coordinator needs these.
    #[serde(skip)]
    admitted: Arc<BTreeMap<u32, AdmittedFile>>,
}

/// What decides whether a tagged file stops its table.
#[derive(Debug, PartialEq)]
struct AdmittedFile {
    name: String,
    tag: u64,
    /// The stored rows of its earlier version, and whether it must contain them.
    revised: Option<History>,
    is_revision: bool,
    /// Whether an untagged file of its name was most likely at the same path, and no ledger knows better.
    may_revise_untagged: bool,
}

/// The outcome of comparing a batch's files with earlier ones.
#[derive(Debug)]
pub(crate) enum Comparison {
    /// The files must be read again, with other salts or cuts.
    ReadAgain(Deliveries),
    /// The keys are final; the commit must include these domains.
    Final(Vec<DomainMetadata>),
}

/// The stop for a file whose earlier version has left rows that the table cannot replace.
#[must_use]
pub fn changed_file(name: &str) -> Warning {
    let cause =
        "the file has changed since it was applied, so its records would be added a second time";
    Warning::new(WarningCode::ChangedFile, cause)
        .with_remedy("to skip it, move it out of the source; to apply it whole, first delete its earlier rows, unless they came from another file of this name")
        .about(name)
        .at(name)
}

/// Removes what depends on the digests of the stored records. The next batch recovers the histories from the rows.
pub(crate) fn forget(snapshot: &TableSnapshot) -> Vec<DomainMetadata> {
    let names = snapshot.domains.names();
    let stale = names.filter(|name| {
        [stored::DOMAIN, identity::DOMAIN, Domain::LastRecords]
            .iter()
            .any(|domain| domain.includes(name.as_ref()))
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
        let mut cuts: BTreeMap<u64, BTreeSet<u64>> = cuts.collect();

        let revisions = work
            .sources
            .iter()
            .filter(|source| source.admission.shares_tag);
        let revised = revisions.filter_map(|source| {
            Some((
                uncompressed_name(&source.name).as_bytes(),
                source.admission.tag?,
            ))
        });
        let (tags, revised) = (
            revised.clone().map(|(_, tag)| tag).collect(),
            revised.collect(),
        );
        let stored = Box::pin(rows_by_tag(&work.root, &work.snapshot, &tags, &revised)).await?;
        let (mut tagged, mut admitted) = (BTreeMap::new(), BTreeMap::new());
        for ((number, source), name) in (0..).zip(&work.sources).zip(&names) {
            let Some(tag) = source.admission.tag else {
                continue;
            };
            let rows = stored.get(&tag).filter(|_| source.admission.shares_tag);
            let revised = rows.map(tags::FileRows::history);
            if let Some(history) = &revised {
                cuts.entry(*name).or_default().extend(history.cuts());
            }
            let tagged_name =
                rows.map_or_else(|| tagged_name(&source.name, tag), |rows| rows.name.clone());
            tagged.insert(number, tagged_name);
            let file = AdmittedFile {
                name: source.name.clone(),
                tag,
                revised,
                is_revision: source.admission.is_revision,
                may_revise_untagged: source.admission.is_revision
                    || (!source.admission.is_compared
                        && !source.admission.is_reload
                        && source.directories_above().is_empty()),
            };
            admitted.insert(number, file);
        }
        Ok(Self {
            cuts,
            tagged,
            admitted: Arc::new(admitted),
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
            tagged: self
                .tagged
                .range(sources)
                .map(|(source, name)| (*source, name.clone()))
                .collect(),
            known: Arc::default(),
            admitted: Arc::default(),
        })
    }

    /// Adds the keys of a source's valid events to its fingerprint, and tags or salts them. If it tags them, it returns
    /// the keys from before.
    pub(crate) fn identify(
        &self,
        source: u32,
        keys: &mut [ArrayRef],
        fingerprint: &mut Fingerprint,
    ) -> Option<ArrayRef> {
        let (Some(name), [keys]) = (self.name(source), keys) else {
            return None;
        };
        let plain = keys.as_binary_opt::<i32>()?;
        let (cuts, tagged, salts) = (
            self.cuts.get(name),
            self.tagged.get(&source),
            self.salts.get(&source),
        );
        if tagged.is_none() || cuts.is_some() {
            for key in plain.iter().flatten().filter_map(FileKey::parse) {
                fingerprint.add(&key, cuts);
            }
        }
        if tagged.is_none() && salts.is_none() {
            return None;
        }

        let prefix = tagged.map(|name| FileKey::prefix_of(name));
        let bytes = plain.values().len() + plain.len() * TAG_BYTES;
        let (mut changed, mut scratch) =
            (BinaryBuilder::with_capacity(plain.len(), bytes), Vec::new());
        for bytes in plain {
            match (bytes.and_then(FileKey::parse), &prefix, salts) {
                (Some(key), Some(prefix), _) => {
                    key.write_under(prefix, &mut scratch);
                    changed.append_value(&scratch);
                }
                (Some(key), None, Some(salts)) => {
                    changed.append_value(key.salted(salts.at(key.record)));
                }
                _ => changed.append_option(bytes),
            }
        }
        let before = std::mem::replace(keys, Arc::new(changed.finish()));
        prefix.map(|_| before)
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
            let admitted = self.admitted.get(source);
            let revised = admitted.and_then(|file| file.revised.as_ref());
            let untagged = histories.get(*name).filter(|_| revised.is_none());
            let revision = untagged.and_then(|history| history.revision_by(file));
            let is_changed = revised.is_some_and(|stored| !stored.is_contained_in(file));
            match admitted {
                // Records that happen to match those of the earlier version are kept.
                Some(admitted) if is_changed && !admitted.is_revision => {
                    let variant = format!("{} {:x}", admitted.name, file.sum(&[(0, u64::MAX)]));
                    next.tagged.insert(*source, tagged_name(&variant, admitted.tag));
                }
                Some(admitted) if is_changed || (revision == Some(true) && admitted.may_revise_untagged) => {
                    warnings.push(changed_file(&admitted.name));
                }
                Some(admitted) if !admitted.may_revise_untagged => {}
                _ if revision.is_some() => warnings.push(Warning::new(
                    WarningCode::FileNameReused,
                    "a file has the name and some of the records of an earlier one, but is neither a copy nor an extension, so they were appended again; if it is a correction, restore the table to the version before the earlier file, otherwise give files unique names",
                )),
                _ => {}
            }
            let stored = self.known.get(*name).filter(|_| revised.is_none());
            if admitted.is_some() && !stored.is_some_and(|history| history.may_know(file)) {
                continue;
            }

            next.tagged.remove(source);
            let history = histories.entry(*name);
            for cut in history.cuts() {
                next.cuts.entry(*name).or_default().insert(cut);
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
        Ok(
            match next.salts == self.salts && next.cuts == self.cuts && next.tagged == self.tagged {
                true => Comparison::Final(histories.changes_from(&self.known)?),
                false => Comparison::ReadAgain(next),
            },
        )
    }
}
