//! Encrypts what must be kept for a while, but may hold masked, excluded or erased values.
//!
//! The encrypted bytes are followed by the authentication tag and the nonce.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use tidegate_change::{Digest, Error, Result};

/// A random key.
///
/// # Errors
/// `INTERNAL` if the system has no random source.
pub fn new_key() -> Result<Digest> {
    random_bytes().map(Digest)
}

/// Encrypts bytes, which can then be opened only under the same label.
///
/// # Errors
/// `INTERNAL`.
pub fn seal(key: Digest, label: &str, mut content: Vec<u8>) -> Result<Vec<u8>> {
    let nonce = random_bytes()?;
    cipher(key)?
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(label),
            &mut content,
        )
        .map_err(|_| Error::internal("failed to encrypt"))?;
    content.extend_from_slice(&nonce);
    Ok(content)
}

/// The reverse of [`seal`]. None if the bytes are damaged, or have another key or label.
#[must_use]
pub fn unseal(key: Digest, label: &str, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
    let (encrypted, nonce) = sealed.split_last_chunk_mut::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let length = cipher(key)
        .ok()?
        .open_in_place(nonce, Aad::from(label), encrypted)
        .ok()?
        .len();
    sealed.truncate(length);
    Some(sealed)
}

fn cipher(key: Digest) -> Result<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, &key.0)
        .map(LessSafeKey::new)
        .map_err(|_| Error::internal("invalid encryption key"))
}

fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Error::internal("failed to read the system's random source"))?;
    Ok(bytes)
}
