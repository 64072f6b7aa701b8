//! The hash that starts the id of a row without a key. It reveals no hidden value.

use std::fmt;

use aws_lc_rs::digest::{Context, Digest, SHA256, digest};
use serde::{Deserialize, Serialize};
use tidegate_change::SecretPlace;

/// Which values a row id depends on. The default is all of them, without a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RowIds {
    /// The positions of the columns that count as NULL.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    omitted: Vec<usize>,
    /// The secret that keys the hash, and its fingerprint.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<(SecretPlace, String)>,
    /// Set for the ids of an earlier release that depend on hidden values. They stay until the next copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_revealing: bool,
}

/// The key of the hashes in row ids.
#[derive(Clone, Copy)]
pub struct RowIdKey(Digest);

impl fmt::Debug for RowIdKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowIdKey").finish_non_exhaustive()
    }
}

impl RowIdKey {
    /// Derives the key from a table's `mask_secret`.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(digest(
            &SHA256,
            format!("tidegate row id:{secret}").as_bytes(),
        ))
    }

    /// The key and the message have fixed lengths and the digest is truncated, so a keyed prefix is a sound MAC.
    #[must_use]
    pub fn sign(&self, hash: u128) -> u128 {
        let mut context = Context::new(&SHA256);
        context.update(self.0.as_ref());
        context.update(&hash.to_be_bytes());
        let signature = context.finish();
        let bytes = signature.as_ref().iter().take(16);
        bytes.fold(0, |tag, byte| (tag << 8) | u128::from(*byte))
    }
}

impl RowIds {
    /// Ids that ignore the columns at some positions, and depend on the others only through the secret, if there is one.
    #[must_use]
    pub fn new(omitted: Vec<usize>, secret: Option<(SecretPlace, RowIdKey)>) -> Self {
        Self {
            omitted,
            secret: secret.map(|(place, key)| (place, format!("{:032x}", key.sign(0)))),
            is_revealing: false,
        }
    }

    /// The positions of the columns that count as NULL.
    #[must_use]
    pub fn omitted(&self) -> &[usize] {
        &self.omitted
    }

    /// The location of the secret, if the hash is keyed.
    #[must_use]
    pub fn secret(&self) -> Option<&SecretPlace> {
        self.secret.as_ref().map(|(place, _)| place)
    }

    /// The ids of earlier releases, which depend on all values.
    #[must_use]
    pub fn revealing() -> Self {
        Self {
            is_revealing: true,
            ..Self::default()
        }
    }

    /// Whether both give a row the same hash. The secret may have moved.
    pub fn hashes_like(&self, other: &Self) -> bool {
        let [one, another] =
            [self, other].map(|ids| ids.secret.as_ref().map(|(_, fingerprint)| fingerprint));
        self.omitted == other.omitted && one == another
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn keyed(omitted: usize, place: &str, secret: &str) -> RowIds {
        let place = SecretPlace::parse(place).unwrap();
        RowIds::new(vec![omitted], Some((place, RowIdKey::new(secret))))
    }

    /// The expected digests were computed with Python's `hashlib`.
    #[test]
    fn stored_ids_and_checkpoints_keep_their_values() {
        let signed = format!("{:032x}", RowIdKey::new(SECRET).sign(1));
        assert_eq!(signed, "52c122db8587514a97e34d9892c3066e");
        assert_eq!(
            serde_json::to_string(&keyed(2, "env:A", SECRET)).unwrap(),
            r#"{"omitted":[2],"secret":["env:A","686f4d3f34135492803587555f58826b"]}"#
        );
    }

    #[test]
    fn hashes_depend_on_the_columns_and_the_secret_but_not_its_location() {
        for (other, expected) in [
            (keyed(2, "file:b", SECRET), true),
            (keyed(2, "env:A", "another secret"), false),
            (keyed(3, "env:A", SECRET), false),
            (RowIds::new(vec![2], None), false),
        ] {
            assert_eq!(
                keyed(2, "env:A", SECRET).hashes_like(&other),
                expected,
                "{other:?}"
            );
        }
    }
}
