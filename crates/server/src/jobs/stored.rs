//! Requests and results as the replicated state holds them: protobuf in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use tidegate_change::{Error, Result};

pub(super) fn encode(message: &impl Message) -> String {
    STANDARD.encode(message.encode_to_vec())
}

pub(super) fn decode<T: Message + Default>(text: &str) -> Result<T> {
    let invalid = || Error::corrupt("failed to decode a stored job");
    let bytes = STANDARD
        .decode(text)
        .map_err(|e| invalid().with_source(e))?;
    T::decode(bytes.as_slice()).map_err(|e| invalid().with_source(e))
}
