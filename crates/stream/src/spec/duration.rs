//! Durations as a pipeline file writes them.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let parsed = humantime::parse_duration(&String::deserialize(deserializer)?).ok();
    let bounded = parsed.filter(|duration| duration.as_secs() <= 7 * 86_400);
    bounded.ok_or_else(|| {
        serde::de::Error::custom("expected a duration such as 500ms or 1m (at most 7d)")
    })
}

/// Reads a field that may be omitted.
pub(super) fn optional<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Duration>, D::Error> {
    deserialize(deserializer).map(Some)
}

/// Writes the defaults in the JSON Schema.
pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&humantime::format_duration(*duration))
}
