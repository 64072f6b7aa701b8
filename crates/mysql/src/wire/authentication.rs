//! Answers the server's authentication requests, with the precautions of the MySQL client.

use std::net::IpAddr;

use mysql_common::auth::plugins::caching_sha2_password::scramble_sha256;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use tidegate_capture::{Address, Host};
use tidegate_change::{Code, Error, Result};

use super::{Connection, END, Fields, OK, malformed, utf8};

pub(super) const NONCE_BYTES: usize = 20;
pub(super) const SHA2: &str = "caching_sha2_password";
pub(super) const NATIVE: &str = "mysql_native_password";
const SHA256: &str = "sha256_password";
const CLEAR: &str = "mysql_clear_password";

const MORE_DATA: u8 = 1;
const REQUEST_SHA256_KEY: u8 = 1;
const REQUEST_SHA2_KEY: u8 = 2;
const FAST_SUCCESS: u8 = 3;
const FULL_AUTHENTICATION: u8 = 4;

/// Whether the password may be encrypted with a key that the server sends. Whoever can change the traffic can replace
/// that key, so the default allows it only on loopback, on a Unix socket and through an SSH tunnel.
pub(super) fn trusts_sent_key(address: &Address, host: &Host) -> bool {
    if address.get("get_server_public_key").is_some() {
        return address.is_on("get_server_public_key");
    }
    let ip = host.name.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host.name == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
    is_loopback || host.is_local() || address.get("ssh").is_some()
}

pub(super) struct Exchange<'a> {
    pub(super) address: &'a Address,
    pub(super) password: &'a [u8],
    pub(super) nonce: Vec<u8>,
    pub(super) has_tls: bool,
    pub(super) is_local: bool,
    pub(super) trusts_sent_key: bool,
    /// Whether the server was asked for its public key.
    pub(super) awaits_key: bool,
}

impl Exchange<'_> {
    /// The first answer of a plugin.
    pub(super) fn prove(&mut self, plugin: &str) -> Result<Vec<u8>> {
        let address = self.address;
        match plugin {
            SHA2 => {
                let nonce = self.nonce.as_array().ok_or_else(|| malformed("nonce"))?;
                let proof = scramble_sha256(nonce, self.password);
                Ok(proof.map(Vec::from).unwrap_or_default())
            }
            NATIVE => Ok(scramble_native(&self.nonce, self.password)
                .map(Vec::from)
                .unwrap_or_default()),
            SHA256 if self.has_tls || self.password.is_empty() => Ok(self.terminated()),
            SHA256 => self.without_tls(REQUEST_SHA256_KEY),
            CLEAR if address.is_on("enable_cleartext_plugin") || address.is_on("aws_iam") => {
                Ok(self.terminated())
            }
            CLEAR => Err(Error::new(
                Code::PermissionDenied,
                "the server asks for the password in clear text",
            )
            .with_hint(
                "to send it, add enable-cleartext-plugin=1 and ssl-mode=VERIFY_IDENTITY to the URL",
            )),
            _ => {
                let message =
                    format!("the account uses the unsupported authentication plugin {plugin}");
                Err(Error::new(Code::Unsupported, message).with_hint(format!(
                    "use an account that is identified with {SHA2} or {NATIVE}"
                )))
            }
        }
    }

    /// Continues after the first answer, until the server accepts or rejects the login.
    pub(super) async fn finish(mut self, connection: &mut Connection) -> Result<()> {
        let is_private = self.has_tls || self.is_local;
        loop {
            let answer = match &*connection.receive().await? {
                [OK, ..] => return Ok(()),
                [END, switch @ ..] => {
                    let mut fields = Fields(switch);
                    let plugin = utf8(fields.terminated()?)?;
                    self.nonce = fields.0.iter().copied().take(NONCE_BYTES).collect();
                    self.prove(plugin)?
                }
                [MORE_DATA, FAST_SUCCESS] => continue,
                [MORE_DATA, FULL_AUTHENTICATION] if is_private => self.terminated(),
                [MORE_DATA, FULL_AUTHENTICATION] => self.without_tls(REQUEST_SHA2_KEY)?,
                [MORE_DATA, key @ ..] if self.awaits_key => self.encrypted(key)?,
                _ => return Err(malformed("authentication request")),
            };
            connection.send(&answer).await?;
        }
    }

    fn terminated(&self) -> Vec<u8> {
        [self.password, &[0]].concat()
    }

    /// The password, encrypted with the configured key, or else the `request` for a key that nothing verifies.
    fn without_tls(&mut self, request: u8) -> Result<Vec<u8>> {
        if let Some(path) = self.address.get("server_public_key_path") {
            return self.encrypted(&std::fs::read(path).map_err(|e| Error::io(path, e))?);
        }
        if !self.trusts_sent_key {
            let message = "the account's authentication needs a secure connection";
            return Err(Error::new(Code::PermissionDenied, message).with_hint(
                "use TLS, or add server-public-key-path=FILE to the URL; on a trusted network, \
                 get-server-public-key=1 accepts whichever key the server sends",
            ));
        }
        self.awaits_key = true;
        Ok(vec![request])
    }

    /// The library panics on a truncated key.
    fn encrypted(&self, key: &[u8]) -> Result<Vec<u8>> {
        let masked = self.terminated().into_iter().zip(self.nonce.iter().cycle());
        let masked = Vec::from_iter(masked.map(|(own, mask)| own ^ mask));
        let invalid = || malformed("public key").with_hint("connect with TLS");
        let encrypted = std::panic::catch_unwind(|| mysql_common::crypto::encrypt(&masked, key));
        encrypted
            .map_err(|_| invalid())?
            .map_err(|e| invalid().with_source(e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_from_the_network_needs_consent() {
        for (rest, expected) in [
            ("db.example/shop", false),
            ("192.0.2.1/shop?ssl-mode=DISABLED", false),
            ("db.example/shop?get-server-public-key=1", true),
            ("db.example/shop?ssh=me@bastion.example", true),
            ("localhost/shop", true),
            ("127.0.0.1/shop", true),
            ("[::1]/shop", true),
            ("127.0.0.1/shop?get-server-public-key=0", false),
        ] {
            let address = Address::parse(&format!("mysql://me@{rest}")).unwrap();
            let found = trusts_sent_key(&address, &address.hosts()[0]);
            assert_eq!(found, expected, "{rest}");
        }
    }
}
