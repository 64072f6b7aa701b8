//! The keys of the hashes that a ledger derives from a file's content.
//!
//! A plain hash would confirm a guess of a hidden value. Every ledger is therefore keyed from the start, with a key that is
//! derived from a secret and the table's id. A table without hidden columns stores that key, so that it outlives the secret.
//! Hiding a column then only has to remove it.

use std::fmt;

use tidegate_change::{Digest, Result};
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::{Domain, TableSnapshot};

use crate::input::DigestKeys;
use crate::reader::resolved_spec;

/// One key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LedgerKey(pub(super) Digest);

impl LedgerKey {
    fn hash(&self, purpose: u8, value: u128) -> u128 {
        let mut hasher = blake3::Hasher::new_keyed(&self.0.0);
        let hash = hasher
            .update(&[purpose])
            .update(&value.to_be_bytes())
            .finalize();
        let first = hash.as_bytes().first_chunk().copied();
        // Zero stands for a missing hash.
        first.map_or(0, u128::from_be_bytes) | 1
    }

    pub(super) fn id(&self) -> u32 {
        self.hash(0, 0) as u32
    }

    pub(super) fn content(&self, digest: u128) -> u128 {
        self.hash(1, digest)
    }

    pub(super) fn object(&self, version: u64) -> u64 {
        self.hash(2, version.into()) as u64
    }

    pub(super) fn tag(&self, place: u64, content: u128) -> u64 {
        self.hash(3, content ^ u128::from(place)) as u64
    }

    /// The function that keys the hashes of records. It is fast, because it may see every record of a file.
    pub(super) fn of_records(&self) -> impl Fn(u64) -> u32 + use<> {
        let seed = self.hash(4, 0) as u64;
        move |record| xxhash_rust::xxh3::xxh3_64_with_seed(&record.to_be_bytes(), seed) as u32 | 1
    }
}

/// The keys that the entries of a table may have.
#[derive(Clone)]
pub struct LedgerKeys {
    pub(super) current: LedgerKey,
    all: Vec<(u32, LedgerKey)>,
}

impl fmt::Debug for LedgerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerKeys").finish_non_exhaustive()
    }
}

impl LedgerKeys {
    /// Those of a table with these secrets, of which there must be at least one.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn of(snapshot: &TableSnapshot, secrets: &DigestKeys) -> Result<Self> {
        let stored: Option<Digest> = snapshot.domain(Domain::LedgerKey)?;
        let label = Digest::of(format!("ledger of files/{}", snapshot.metadata.id).as_bytes());
        let derived = secrets.forms(label).into_iter().filter(|key| *key != label);
        Ok(Self::new(
            stored.unwrap_or_else(|| secrets.stored(label)),
            derived,
        ))
    }

    pub(super) fn new(current: Digest, others: impl IntoIterator<Item = Digest>) -> Self {
        let all = std::iter::once(current).chain(others).map(LedgerKey);
        Self {
            current: LedgerKey(current),
            all: all.map(|key| (key.id(), key)).collect(),
        }
    }

    /// None if the key with this id is lost.
    pub(super) fn get(&self, id: u32) -> Option<&LedgerKey> {
        self.all
            .iter()
            .find(|(known, _)| *known == id)
            .map(|(_, key)| key)
    }

    /// The domain with the current key, if a table lacks it and may have it.
    pub(super) fn domain(&self, base: &TableSnapshot) -> Result<Option<DomainMetadata>> {
        if base.domains.contains_key(Domain::LedgerKey) {
            return Ok(None);
        }
        let spec = resolved_spec(&base.metadata.id, base)?.spec;
        let is_public = !spec.guards_rejects() && spec.mask_secret.is_none();
        is_public
            .then(|| DomainMetadata::of(Domain::LedgerKey, &self.current.0))
            .transpose()
    }
}
