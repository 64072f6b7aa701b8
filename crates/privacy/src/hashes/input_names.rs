//! Keys the upload names and batch ids that contain a plain digest of the input.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, Error, Result};

/// The prefix and the number of digits of such names: an upload of the Python client, a stream of rows, a batch id, and
/// the provisional batch id of a job.
const FORMS: [(&str, usize); 4] = [
    ("rows-", 32),
    ("stream-", 16),
    ("content-", 32),
    ("files-", 32),
];
/// A keyed name has this many digits and then the marker, so that it is never keyed twice.
const KEYED_DIGITS: usize = 24;
const MARKER: &str = "6b657931";

/// The secret key of a table's input names.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct NameKey(pub Digest);

impl fmt::Debug for NameKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NameKey").finish_non_exhaustive()
    }
}

impl NameKey {
    /// Whether a name or a batch id was derived from content, whether or not it is keyed.
    #[must_use]
    pub fn is_derived(name: &str) -> bool {
        FORMS.into_iter().any(|(prefix, digits)| {
            let digest = name
                .strip_prefix(prefix)
                .and_then(|rest| rest.get(..digits));
            digest.is_some_and(|digest| digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
        })
    }

    /// Keys the plain name with which a text starts; None if it starts with none.
    #[must_use]
    pub fn key_name(&self, text: &str) -> Option<String> {
        FORMS.into_iter().find_map(|(prefix, digits)| {
            let (digest, rest) = text.strip_prefix(prefix)?.split_at_checked(digits)?;
            let extension = if prefix == "rows-" { ".parquet" } else { "" };
            let is_plain = digest.bytes().all(|byte| byte.is_ascii_hexdigit())
                && !digest.ends_with(MARKER)
                && !rest.strip_prefix(extension)?.starts_with(is_in_name);
            is_plain.then(|| {
                let keyed = blake3::keyed_hash(&self.0.0, digest.as_bytes()).to_hex();
                format!("{prefix}{}{MARKER}{rest}", &keyed.as_str()[..KEYED_DIGITS])
            })
        })
    }

    /// Keys every plain name in a text.
    pub fn key_text(&self, text: &str) -> String {
        text.split_inclusive(|character| !is_in_name(character))
            .map(|word| self.key_name(word).unwrap_or_else(|| word.to_owned()))
            .collect()
    }

    /// Keys every plain name in the strings of a record.
    ///
    /// # Errors
    /// `INTERNAL` if the record has no JSON form.
    pub fn key_record<T: Serialize + DeserializeOwned>(&self, record: &T) -> Result<T> {
        serde_json::to_string(record)
            .and_then(|json| serde_json::from_str(&self.key_text(&json)))
            .map_err(|e| Error::internal("failed to key the names of inputs").with_source(e))
    }

    /// Keys the file name in the position of an appended row; None if it has no plain name.
    pub(crate) fn key_position(&self, position: &[u8]) -> Option<Vec<u8>> {
        // The name follows the byte for the kind of place, and a zero byte ends it.
        let (kind, place) = position.split_at_checked(1)?;
        let (name, rest) = place.split_at(place.iter().position(|byte| *byte == 0)?);
        let name = self.key_name(std::str::from_utf8(name).ok()?)?;
        Some([kind, name.as_bytes(), rest].concat())
    }
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || "-_./".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_plain_names_are_keyed() {
        let key = NameKey(Digest::of(b"secret"));
        let digest = "0123456789abcdef".repeat(2);
        for name in [
            format!("rows-{digest}.parquet"),
            format!("stream-{}", &digest[..16]),
        ] {
            let keyed = key.key_name(&name).unwrap();
            assert_eq!(
                key.key_text(&format!("in {name}: row 1")),
                format!("in {keyed}: row 1")
            );
            let others = format!("{keyed} up{name} in/{name} {name}.gz");
            assert_eq!(key.key_text(&others), others);
        }
    }
}
