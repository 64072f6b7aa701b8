//! The ids of rows without a key. They contain a digest of the row, from which no hidden value may be guessed.

mod mirror;

use tidegate_change::TableSpec;
use tidegate_change::capture::row_id_key;
use tidegate_change::spec::{ResolvedSpec, SourceFormat};

pub use self::mirror::{RowIdKey, RowIds};

/// The hex digits at the start of a mirror's row id that are derived from the row's values.
pub(crate) const DIGEST_DIGITS: usize = 32;

/// The columns whose digest identifies a record of an append table (R-K7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordIdentity {
    /// All source columns.
    #[default]
    All,
    /// All but the hidden, excluded ones.
    NotHidden,
    /// The stored ones, from which the digests were recomputed when a column was hidden.
    Stored,
}

impl RecordIdentity {
    /// The columns that the digest leaves out.
    pub fn omitted(self, resolved: &ResolvedSpec) -> Vec<String> {
        if self == Self::All {
            return Vec::new();
        }
        let hidden = resolved.hidden();
        let is_omitted = |name: &&String| {
            resolved.spec.excludes(name) && (self == Self::Stored || hidden.get(name).is_some())
        };
        let names = resolved.columns.iter().map(|known| &known.column.name);
        names.filter(is_omitted).cloned().collect()
    }
}

/// Whether a mirror's key may start with a digest of the row.
pub fn has_row_ids(spec: &TableSpec) -> bool {
    spec.source.format == SourceFormat::Postgres && row_id_key(&spec.keys).is_some()
}

/// Splits a mirror's row id into its digest and the rest. Returns None for an id that holds a source's key.
pub(crate) fn split_digest(row_id: &str) -> Option<(&str, &str)> {
    row_id.split_once('-').filter(|(digest, _)| {
        digest.len() == DIGEST_DIGITS && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
