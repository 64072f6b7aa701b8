//! Finds a server's keys in a `known_hosts` file, by the rules of OpenSSH.

use openssl::base64::decode_block;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;

const DEFAULT_PORT: u16 = 22;

pub(super) struct HostKey<'a> {
    pub(super) kind: &'a str,
    pub(super) bytes: Vec<u8>,
}

/// The keys that a file has for a server, and has not revoked.
pub(super) fn known_keys<'a>(
    text: &'a str,
    host: &str,
    port: u16,
) -> Result<Vec<HostKey<'a>>, ErrorStack> {
    let host = host.to_ascii_lowercase();
    let mut names = [format!("[{host}]:{port}"), host];
    if port == DEFAULT_PORT {
        names.reverse();
    }
    let [preferred, fallback] = names;
    let mut keys = listed_keys(text, &preferred)?;
    if keys.is_empty() {
        keys = listed_keys(text, &fallback)?;
    }
    for line in text.lines() {
        if let ["@revoked", _, _, key, ..] = Vec::from_iter(line.split_whitespace())[..]
            && let Ok(revoked) = decode_block(key)
        {
            keys.retain(|key| key.bytes != revoked);
        }
    }
    Ok(keys)
}

fn listed_keys<'a>(text: &'a str, name: &str) -> Result<Vec<HostKey<'a>>, ErrorStack> {
    let mut keys = Vec::new();
    for line in text.lines() {
        if let [hosts, kind, key, ..] = Vec::from_iter(line.split_whitespace())[..]
            && !hosts.starts_with(['#', '@'])
            && selects(hosts, name)?
            && let Ok(bytes) = decode_block(key)
        {
            keys.push(HostKey { kind, bytes });
        }
    }
    Ok(keys)
}

/// Whether the first field of a line, which is a hash or a list of patterns, selects a lowercase name.
fn selects(hosts: &str, name: &str) -> Result<bool, ErrorStack> {
    if let ["", "1", salt, hash] = Vec::from_iter(hosts.split('|'))[..]
        && let Ok(salt) = decode_block(salt)
        && !salt.is_empty()
    {
        let salt = PKey::hmac(&salt)?;
        let mut signer = Signer::new(MessageDigest::sha1(), &salt)?;
        let expected = signer.sign_oneshot_to_vec(name.as_bytes())?;
        return Ok(decode_block(hash).is_ok_and(|hash| hash == expected));
    }
    let is_match = |pattern: &str| matches_pattern(pattern.as_bytes(), name.as_bytes());
    let mut negated = hosts
        .split(',')
        .filter_map(|pattern| pattern.strip_prefix('!'));
    Ok(hosts.split(',').any(is_match) && !negated.any(is_match))
}

fn matches_pattern(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([b'*', rest @ ..], _) => {
            (0..=name.len()).any(|skipped| matches_pattern(rest, &name[skipped..]))
        }
        ([expected, pattern @ ..], [found, name @ ..]) => {
            (*expected == b'?' || expected.eq_ignore_ascii_case(found))
                && matches_pattern(pattern, name)
        }
        _ => pattern.is_empty() && name.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `[bastion]:2222`, from `ssh-keygen -H`.
    const HASHED: &str = "|1|xRFSs5AON4HUYY/kaR+3jki0qNw=|cY4Va5xlZ2kXQW9n37WfvN4vRKE= hashed AAAA";

    #[test]
    fn entries_are_selected_as_by_openssh() {
        let both = "bastion plain AAAA\n[bastion]:2222 port BBBB";
        let revoked = format!("{both}\n@revoked * port BBBB");
        for (text, port, expected) in [
            (both, 2222, "port"),
            (both, 22, "plain"),
            (both, 2200, "plain"),
            (&revoked, 2222, ""),
            ("other,BASTION upper AAAA", 22, "upper"),
            ("bastion,!b*n negated AAAA", 22, ""),
            ("b?st*,!other pattern AAAA", 22, "pattern"),
            ("bastion2,bastio,!other near AAAA", 22, ""),
            ("@cert-authority * authority AAAA", 22, ""),
            (HASHED, 2222, "hashed"),
            (HASHED, 22, ""),
        ] {
            let keys = known_keys(text, "Bastion", port).unwrap();
            let kinds: String = keys.iter().map(|key| key.kind).collect();
            assert_eq!(kinds, expected, "{text} for port {port}");
        }
    }
}
