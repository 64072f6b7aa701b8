//! Requests and results as the replicated state holds them: protobuf in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use tidegate_change::{Error, Result};

/// Follows a batch whose snapshot scope is in Spark's dialect. Any other stored scope is in the legacy dialect.
pub(super) const SPARK_SCOPE: &str = " spark";

pub(super) fn encode(message: &impl Message) -> String {
    STANDARD.encode(message.encode_to_vec())
}

pub(super) fn decode<T: Message + Default>(text: &str) -> Result<T> {
    let invalid = || Error::corrupt("failed to decode a stored job");
    let bytes = STANDARD
        .decode(text.trim_end_matches(SPARK_SCOPE))
        .map_err(|e| invalid().with_source(e))?;
    T::decode(bytes.as_slice()).map_err(|e| invalid().with_source(e))
}
