//! Base85 in the alphabet of ZeroMQ's Z85, which descriptors use.

pub(super) use ::z85::encode;

/// Decodes text, without the library's padding extension, which Delta does not use.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    ::z85::decode(text)
        .ok()
        .filter(|bytes| bytes.len().is_multiple_of(4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_that_of_zeromq() {
        let bytes = [0x86, 0x4f, 0xd2, 0x6f, 0xb5, 0x59, 0xf7, 0x5b];
        assert_eq!(encode(bytes), "HelloWorld");
        assert_eq!(decode("HelloWorld").unwrap(), bytes);
        assert_eq!(decode("Hello"), Some(vec![0x86, 0x4f, 0xd2, 0x6f]));
        assert_eq!(decode("Hell"), None);
        assert_eq!(decode("#####"), None);
        assert_eq!(decode("~~~~~"), None);
    }
}
