//! Reads the secret of a table's masks.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, SecretPlace, TableSpec};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_privacy::guard::StoredMasks;
use tidegate_privacy::masks::Masks;

/// The domain of `StoredMasks`.
pub const MASK_DOMAIN: Domain = Domain::Mask;

/// Returns a table's masks with their secret, or None if it has no masks.
///
/// # Errors
/// `INVALID_ARGUMENT` or `IO` if the secret is missing or too short.
pub fn load_masks(resolved: &ResolvedSpec) -> Result<Option<Masks>> {
    Masks::new(resolved, SecretPlace::read)
}

/// Fails unless a spec's secret can be read, and is the one that has hashed the values of its table, if that exists.
///
/// # Errors
/// Those of [`load_masks`] and [`Masks::fingerprint`].
pub fn check_mask_secret(spec: &TableSpec, table: Option<&TableSnapshot>) -> Result<()> {
    let Some(masks) = load_masks(&ResolvedSpec::declared(spec.clone()))? else {
        return Ok(());
    };
    let stored: Option<StoredMasks> = table.map(|table| table.domain(MASK_DOMAIN)).transpose()?;
    let expected = stored.and_then(|stored| stored.fingerprint);
    masks.fingerprint(&spec.name, expected.as_ref()).map(drop)
}
