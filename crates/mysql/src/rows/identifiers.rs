//! Prints MariaDB's `uuid`, `inet4` and `inet6` as the server does.

use std::net::Ipv4Addr;

use crate::catalog::shape::Kind;

/// A value of `size` bytes, whose trailing zeros are not logged.
pub(super) fn print(kind: Kind, size: usize, logged: &[u8]) -> String {
    let bytes: [u8; 16] = std::array::from_fn(|at| logged.get(at).copied().unwrap_or(0));
    let bits = u128::from_be_bytes(bytes);
    match (kind, size) {
        (Kind::Uuid, _) => {
            let mut text = String::new();
            tidegate_capture::write_uuid(&bytes, &mut text);
            text
        }
        (_, 4) => Ipv4Addr::from((bits >> 96) as u32).to_string(),
        _ => inet6(bits),
    }
}

/// Unlike RFC 5952, it shortens a single zero too, and prints an address below 2³² as one of IPv4.
fn inet6(bits: u128) -> String {
    let words: [u16; 8] = std::array::from_fn(|at| (bits >> (112 - 16 * at)) as u16);
    let zeros = |start: usize| words[start..].iter().take_while(|word| **word == 0).count();
    let (start, length) = (0..8)
        .rev()
        .map(|start| (start, zeros(start)))
        .max_by_key(|own| own.1)
        .unwrap_or_default();
    let list =
        |words: &[u16]| Vec::from_iter(words.iter().map(|word| format!("{word:x}"))).join(":");
    match (start, length, words[5]) {
        (0, 6, _) => format!("::{}", Ipv4Addr::from(bits as u32)),
        (0, 5, 0xffff) => format!("::ffff:{}", Ipv4Addr::from(bits as u32)),
        (_, 0, _) => list(&words),
        _ => format!(
            "{}::{}",
            list(&words[..start]),
            list(&words[start + length..])
        ),
    }
}
