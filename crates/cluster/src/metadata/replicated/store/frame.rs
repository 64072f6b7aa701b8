//! Stored values: a format byte, a CRC32 and JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_change::{Error, Result};

/// Formats 2 to 4 only add fields and entries, so earlier values are read as they are.
/// Later changes are gated by the active protocol, so that a node can go back until the cluster is upgraded.
const FORMAT: u8 = 4;
const HEADER_BYTES: usize = 5;

/// The stored form of a value.
pub(crate) fn encode<T: Serialize>(what: &str, value: &T) -> Result<Vec<u8>> {
    let mut bytes = vec![0; HEADER_BYTES];
    serde_json::to_writer(&mut bytes, value)
        .map_err(|e| Error::internal(format!("{what} cannot be written")).with_source(e))?;
    let (header, payload) = bytes.split_at_mut(HEADER_BYTES);
    let crc = crc32fast::hash(payload).to_le_bytes();
    if let Some((format, sum)) = header.split_first_mut() {
        *format = FORMAT;
        sum.copy_from_slice(&crc);
    }
    Ok(bytes)
}

/// The value of a stored form.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    let corrupt = |why: &str| Error::corrupt(format!("{what} of the metadata log {why}"));
    let Some((header, payload)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(corrupt("is truncated"));
    };
    let (format, sum) = match header {
        [format, a, b, c, d] => (*format, [*a, *b, *c, *d]),
        _ => return Err(corrupt("is truncated")),
    };
    crate::format::check_stored("the metadata log", format.into(), FORMAT.into())?;
    if format == 0 || crc32fast::hash(payload) != u32::from_le_bytes(sum) {
        return Err(corrupt("has a checksum mismatch"));
    }
    serde_json::from_slice(payload).map_err(|e| corrupt("cannot be read").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_formats_are_read_and_later_ones_rejected() {
        let mut bytes = encode("a number", &7).unwrap();
        bytes[0] = 1;
        assert_eq!(decode::<u8>("a number", &bytes).unwrap(), 7);
        bytes[0] = FORMAT + 1;
        assert_eq!(
            decode::<u8>("a number", &bytes).unwrap_err().code(),
            tidegate_change::Code::Unsupported
        );
    }
}
