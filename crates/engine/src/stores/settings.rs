//! Reads single settings of stores.

use tidegate_change::Result;

use crate::config::SecretPlace;

/// Reads a boolean setting as `object_store` does.
pub(super) fn is_true(value: &str) -> bool {
    matches!(
        value.to_ascii_lowercase().as_str(),
        "1" | "true" | "on" | "yes" | "y"
    )
}

/// An environment variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(super) fn secret(place: Option<&SecretPlace>) -> Result<Option<String>> {
    place.map(SecretPlace::read).transpose()
}
