//! Keys the digest of an input or a request, so that its stored form cannot confirm a guess of a value in it. Pure.
//!
//! A keyed digest is [`MAGIC`], four bytes that identify the key, and 22 bytes of keyed BLAKE3 over the plain digest.

use std::fmt;

use tidegate_apply::{NameKey, SourceFile};
use tidegate_change::{BatchId, Digest, Result, TableSpec};
use tidegate_cluster::BatchRequest;
use tidegate_cluster::metadata::{BatchMark, Job, PIPELINE_PREFIX};

const MAGIC: &[u8] = b"keyed1";
/// The length of the magic and the key's id.
const TAG_BYTES: usize = MAGIC.len() + 4;

/// The keys that stored digests may have. The first one keys new digests; without any, they stay plain.
#[derive(Clone, Default)]
pub struct DigestKeys {
    keys: Vec<[u8; 32]>,
    /// Whether the table cannot be written without its own secret, so that an unknown key is a mistake and not a loss.
    pub(crate) requires_secret: bool,
}

impl fmt::Debug for DigestKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DigestKeys").finish_non_exhaustive()
    }
}

fn tag(key: &[u8; 32]) -> Vec<u8> {
    [
        MAGIC,
        &blake3::keyed_hash(key, b"id").as_bytes()[..TAG_BYTES - MAGIC.len()],
    ]
    .concat()
}

fn keyed(key: &[u8; 32], plain: Digest) -> Digest {
    let mut bytes = *blake3::keyed_hash(key, &plain.0).as_bytes();
    bytes[..TAG_BYTES].copy_from_slice(&tag(key));
    Digest(bytes)
}

/// An id that the submitter chose stays as it is.
fn keyed_batch(key: &[u8; 32], id: &BatchId, plain: Digest) -> (BatchId, Digest) {
    let derived = NameKey(Digest(*key))
        .key_name(&id.0)
        .filter(|name| name.starts_with("content-"));
    (
        derived.map_or_else(|| id.clone(), BatchId),
        keyed(key, plain),
    )
}

impl DigestKeys {
    /// The start of every keyed digest in hexadecimal.
    pub const HEX_PREFIX: &'static str = "6b6579656431";

    /// Makes a secret the one for new digests.
    pub(crate) fn with_secret(mut self, secret: &[u8]) -> Self {
        self.keys
            .insert(0, blake3::derive_key("tidegate stored digests 1", secret));
        self
    }

    /// Prefers a table's `mask_secret`. Work that needs the secret reports its absence itself.
    pub(crate) fn with_table_secret(self, spec: &TableSpec) -> Self {
        match spec
            .mask_secret
            .as_ref()
            .and_then(|place| place.read().ok())
        {
            Some(secret) if !self.is_empty() => self.with_secret(secret.as_bytes()),
            _ => self,
        }
    }

    /// Gives a request with plain digests the id and the digest that it would get now.
    pub(crate) fn key_request(request: &mut BatchRequest, spec: &TableSpec, secret: Digest) {
        let keys = Self::default()
            .with_secret(&secret.0)
            .with_table_secret(spec);
        let batch = &mut request.key;
        (batch.id, batch.input_digest) = keys.batch_forms(&batch.id, batch.input_digest).remove(0);
    }

    /// Like [`Self::key_request`], and also keys the name of the uploaded file.
    pub(crate) fn key_upload(request: &mut BatchRequest, spec: &TableSpec, secret: Digest) {
        Self::key_request(request, spec, secret);
        let keys = Self::default()
            .with_secret(&secret.0)
            .with_table_secret(spec);
        keys.rename_upload(&mut request.sources);
    }

    /// Renames an upload whose name is a plain digest of its content.
    pub(crate) fn rename_upload(&self, files: &mut [SourceFile]) {
        if let [file] = files
            && let Some(name) = self.upload_name(&file.name)
        {
            file.name = name;
        }
    }

    /// Whether a digest has no key.
    #[must_use]
    pub fn is_plain(digest: Digest) -> bool {
        !digest.0.starts_with(MAGIC)
    }

    /// The id under which a job is found after its record was keyed; None if that leaves the id as it is.
    #[must_use]
    pub fn keyed_id(&self, id: &BatchId) -> Option<BatchId> {
        self.name_key()?.key_name(&id.0).map(BatchId)
    }

    /// Whether digests stay plain.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The form in which a digest is stored now.
    #[must_use]
    pub fn stored(&self, plain: Digest) -> Digest {
        self.keys.first().map_or(plain, |key| keyed(key, plain))
    }

    /// All forms in which it may have been stored, from the current one to the plain one of earlier releases.
    #[must_use]
    pub fn forms(&self, plain: Digest) -> Vec<Digest> {
        self.keys
            .iter()
            .map(|key| keyed(key, plain))
            .chain([plain])
            .collect()
    }

    /// Whether a stored digest cannot be compared, because its key was lost with the data directory.
    #[must_use]
    pub fn has_lost_key(&self, stored: Digest) -> bool {
        !self.requires_secret
            && stored.0.starts_with(MAGIC)
            && !self.keys.iter().any(|key| stored.0.starts_with(&tag(key)))
    }

    /// The name to store for an upload that is named after its digest: by the node for a stream of rows, or by the
    /// Python client. The client hashes the batch id if there is one, but a rewrite cannot tell those names apart.
    pub(crate) fn upload_name(&self, name: &str) -> Option<String> {
        self.name_key()?.key_name(name)
    }

    pub(crate) fn name_key(&self) -> Option<NameKey> {
        self.keys.first().map(|key| NameKey(Digest(*key)))
    }

    /// The record of a batch job with keyed digests; None if it has no plain one.
    pub(crate) fn keyed_job(&self, job: &Job) -> Result<Option<Job>> {
        let Some(key) = self.name_key() else {
            return Ok(None);
        };
        let mut keyed = key.key_record(job)?;
        // Clients choose these.
        keyed.request.id.clone_from(&job.request.id);
        keyed.aliases.clone_from(&job.aliases);
        if !job.request.fingerprint.0.starts_with(MAGIC) {
            keyed.request.fingerprint = self.stored(job.request.fingerprint);
        }
        Ok((keyed != *job).then_some(keyed))
    }

    /// Like [`Self::forms`], for a batch with its plain id.
    pub(crate) fn batch_forms(&self, id: &BatchId, plain: Digest) -> Vec<(BatchId, Digest)> {
        self.keys
            .iter()
            .map(|key| keyed_batch(key, id, plain))
            .chain([(id.clone(), plain)])
            .collect()
    }

    /// Keys the mark of an earlier batch. Those of pipelines and statements are not derived from input files.
    pub(crate) fn key_mark(&self, mark: &mut BatchMark) {
        let is_pipeline = mark
            .sequence
            .as_ref()
            .is_some_and(|sequence| sequence.source.starts_with(PIPELINE_PREFIX));
        let is_of_files = !is_pipeline && !mark.id.0.starts_with("sql-");
        if let Some(key) = self.keys.first().filter(|_| is_of_files) {
            let (id, digest) = keyed_batch(key, &mark.id, mark.input_digest);
            mark.id = id;
            if !mark.input_digest.0.starts_with(MAGIC) {
                mark.input_digest = digest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_forms_are_recognized_and_a_lost_key_is_detected() {
        let plain = Digest::of(b"events");
        let first = DigestKeys::default().with_secret(b"first");
        let stored = first.stored(plain);
        assert!(stored.to_hex().starts_with(DigestKeys::HEX_PREFIX));
        let both = first.with_secret(b"second");
        assert_eq!(both.forms(plain), [both.stored(plain), stored, plain]);
        assert!(!both.has_lost_key(stored));
        let other = DigestKeys::default().with_secret(b"other");
        assert!(other.has_lost_key(stored) && !other.has_lost_key(plain));
    }
}
