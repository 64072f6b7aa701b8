//! `PLAIN` byte arrays: each value follows its length.

#[inline]
pub(crate) fn put_value(value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(value.len() as u32).to_le_bytes());
    out.extend_from_slice(value);
}

#[inline]
pub(crate) fn take_value<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(value)
}

/// Removes the first `count` values, and returns them with their lengths.
pub(crate) fn take_values<'a>(bytes: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let all = *bytes;
    for _ in 0..count {
        take_value(bytes)?;
    }
    all.get(..all.len() - bytes.len())
}
