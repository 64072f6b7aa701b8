//! Reads the secret of a table's masks.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, SecretPlace};
use tidegate_delta::Domain;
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
