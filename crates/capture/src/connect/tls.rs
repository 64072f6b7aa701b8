//! TLS, with the verification that each mode has in libpq and in the MySQL client.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::ssl::{
    self, Ssl, SslContextBuilder, SslFiletype, SslMethod, SslVerifyMode, SslVersion,
};
use openssl::x509::store::X509Lookup;
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509VerifyResult};
use tidegate_change::{Code, Error, Result};
use tokio::io::BufReader;
use tokio_openssl::SslStream;

use super::Socket;
use super::url::invalid;
use crate::{Address, Dialect, Host};

/// OpenSSL reads twice for each record, which may hold a single change. This buffer holds four of the largest records.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// How much of TLS is required, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS if the server insists on it.
    Allow,
    /// TLS if the server offers it.
    Prefer,
    /// TLS, with any certificate unless a CA is configured.
    Require,
    /// TLS, with a certificate from a trusted CA.
    VerifyCa,
    /// TLS, with a certificate from a trusted CA that names the host.
    VerifyFull,
}

/// A TLS session.
pub struct Encrypted {
    /// The socket.
    pub socket: Box<dyn Socket>,
    /// The hash of the server's certificate for channel binding, if its signature defines one (RFC 5929).
    pub end_point: Option<Vec<u8>>,
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encrypted").finish_non_exhaustive()
    }
}

impl SslMode {
    pub(super) fn of(address: &Address) -> Result<Self> {
        let has_ca = address
            .get("sslrootcert")
            .or_else(|| address.get("ssl_capath"))
            .is_some();
        let word = address
            .get("sslmode")
            .map(|own| own.to_lowercase().replace('_', "-"));
        let mode = match word.as_deref() {
            None if has_ca && address.dialect == Dialect::Mysql => Self::VerifyCa,
            None if address.is_on("requiressl") => Self::Require,
            Some("disable" | "disabled") => Self::Disable,
            Some("allow") => Self::Allow,
            None | Some("prefer" | "preferred") => Self::Prefer,
            Some("require" | "required") => Self::Require,
            Some("verify-ca") => Self::VerifyCa,
            Some("verify-full" | "verify-identity") => Self::VerifyFull,
            Some(_) => return Err(invalid("sslmode: unknown value")),
        };
        if mode < Self::Require && address.get("sslnegotiation") == Some("direct") {
            return Err(invalid(
                "sslnegotiation=direct needs sslmode=require or stricter",
            ));
        }
        Ok(match address.get("sslrootcert") {
            // Anyone can get a certificate from a public CA.
            Some("system") => Self::VerifyFull,
            // The token is sent as it is.
            _ if address.is_on("aws_iam") => mode.max(Self::Require),
            _ => mode,
        })
    }
}

fn unusable(what: &str) -> impl Fn(ErrorStack) -> Error {
    move |error| Error::new(Code::InvalidSpec, format!("failed to use {what}")).with_source(error)
}

/// The file of a parameter, or the one that libpq looks for.
fn file(address: &Address, name: &str, default: &str) -> Option<PathBuf> {
    let default = format!(".postgresql/{default}");
    address.file(
        name,
        (address.dialect == Dialect::Postgres).then_some(&default),
    )
}

fn version(name: &str) -> Result<u8> {
    let mut versions = (0..).zip(["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"]);
    let found = versions.find(|(_, own)| name.trim().eq_ignore_ascii_case(own));
    found
        .map(|(minor, _)| minor)
        .ok_or_else(|| invalid("expected a TLS version such as TLSv1.3"))
}

fn limit_protocols(context: &mut SslContextBuilder, address: &Address) -> Result<()> {
    let listed = address
        .get("tls_version")
        .into_iter()
        .flat_map(|own| own.split(','));
    let listed: Vec<u8> = listed.map(version).collect::<Result<_>>()?;
    let named = |name| address.get(name).map(version).transpose();
    let lowest = named("ssl_min_protocol_version")?.or_else(|| listed.iter().min().copied());
    let highest = named("ssl_max_protocol_version")?.or_else(|| listed.iter().max().copied());
    let protocol = |minor| match minor {
        0 => SslVersion::TLS1,
        1 => SslVersion::TLS1_1,
        2 => SslVersion::TLS1_2,
        _ => SslVersion::TLS1_3,
    };
    context
        .set_min_proto_version(Some(protocol(lowest.unwrap_or(2))))
        .map_err(unusable("TLS"))?;
    context
        .set_max_proto_version(highest.map(protocol))
        .map_err(unusable("TLS"))?;
    if let Some(list) = address.get("ssl_cipher") {
        context
            .set_cipher_list(list)
            .map_err(unusable("ssl-cipher"))?;
    }
    if let Some(list) = address.get("tls_ciphersuites") {
        context
            .set_ciphersuites(list)
            .map_err(unusable("tls-ciphersuites"))?;
    }
    Ok(())
}

/// Turns verification on if the mode needs it, or a CA is configured.
fn trust(context: &mut SslContextBuilder, address: &Address) -> Result<()> {
    let root = file(address, "sslrootcert", "root.crt").filter(|path| path != Path::new("system"));
    let directory = address.get("ssl_capath").map(Path::new);
    let is_missing = address
        .get("sslrootcert")
        .is_some_and(|path| path != "system");
    if root.is_some() || directory.is_some() {
        let loaded = context.load_verify_locations(root.as_deref(), directory);
        loaded.map_err(unusable("sslrootcert"))?;
    } else if address.ssl_mode < SslMode::VerifyCa {
        context.set_verify(SslVerifyMode::NONE);
        return Ok(());
    } else if is_missing {
        return Err(Error::new(
            Code::InvalidSpec,
            "the file in PGSSLROOTCERT does not exist",
        ));
    } else {
        let system = rustls_native_certs::load_native_certs().certs;
        for certificate in system.iter().filter_map(|own| X509::from_der(own).ok()) {
            context
                .cert_store_mut()
                .add_cert(certificate)
                .map_err(unusable("the system's CAs"))?;
        }
    }
    context.set_verify(SslVerifyMode::PEER);
    let (store, mut flags) = (context.cert_store_mut(), X509VerifyFlags::PARTIAL_CHAIN);
    if let Some(path) = file(address, "sslcrl", "root.crl") {
        let lookup = store.add_lookup(X509Lookup::file());
        lookup
            .and_then(|own| own.load_crl_file(path, SslFiletype::PEM))
            .map_err(unusable("sslcrl"))?;
        flags = X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL;
    }
    if let Some(path) = address.get("sslcrldir") {
        let lookup = store.add_lookup(X509Lookup::hash_dir());
        lookup
            .and_then(|own| own.add_dir(path, SslFiletype::PEM))
            .map_err(unusable("sslcrldir"))?;
        flags = X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL;
    }
    store.set_flags(flags).map_err(unusable("TLS"))
}

/// Loads the client's certificate, if it has one. The key may be in the same file.
fn identify(context: &mut SslContextBuilder, address: &Address) -> Result<()> {
    let certificate = match (
        address.get("sslcertmode"),
        file(address, "sslcert", "postgresql.crt"),
    ) {
        (Some("require"), None) => return Err(invalid("sslcertmode=require needs sslcert")),
        (Some("disable"), _) | (_, None) => return Ok(()),
        (_, Some(path)) => path,
    };
    context
        .set_certificate_chain_file(&certificate)
        .map_err(unusable("sslcert"))?;
    let path = file(address, "sslkey", "postgresql.key").unwrap_or(certificate);
    let bytes = std::fs::read(&path)
        .map_err(|e| Error::new(Code::InvalidSpec, "failed to use sslkey").with_source(e))?;
    let password = address
        .get("sslpassword")
        .unwrap_or_default()
        .replace('\0', "");
    let key = PKey::private_key_from_pem_passphrase(&bytes, password.as_bytes());
    let key = key.or_else(|error| PKey::private_key_from_der(&bytes).map_err(|_| error));
    key.and_then(|key| context.set_private_key(&key))
        .map_err(unusable("sslkey"))
}

fn session(address: &Address, host: &Host) -> Result<Ssl> {
    let mut context = SslContextBuilder::new(SslMethod::tls_client()).map_err(unusable("TLS"))?;
    context.set_mode(ssl::SslMode::ACCEPT_MOVING_WRITE_BUFFER | ssl::SslMode::ENABLE_PARTIAL_WRITE);
    context.set_read_ahead(true);
    limit_protocols(&mut context, address)?;
    trust(&mut context, address)?;
    identify(&mut context, address)?;
    if address.dialect == Dialect::Postgres {
        context
            .set_alpn_protos(b"\x0apostgresql")
            .map_err(unusable("TLS"))?;
    }
    let mut session = Ssl::new(&context.build()).map_err(unusable("TLS"))?;
    if host.name.parse::<IpAddr>().is_err() && address.get("sslsni") != Some("0") {
        session
            .set_hostname(&host.name)
            .map_err(unusable("the host"))?;
    }
    Ok(session)
}

/// Whether a name in a certificate stands for a host. `*` stands for its first label.
fn is_match(pattern: &str, host: &str) -> bool {
    let rest = host.split_once('.').filter(|(first, _)| !first.is_empty());
    let wildcard = pattern.strip_prefix("*.").zip(rest);
    pattern.eq_ignore_ascii_case(host)
        || wildcard.is_some_and(|(suffix, (_, rest))| suffix.eq_ignore_ascii_case(rest))
}

/// The common name counts only without an alternative name of the host's kind. Only libpq looks for an address in names.
fn names_host(certificate: &X509, host: &str, dialect: Dialect) -> bool {
    let alternatives = certificate.subject_alt_names();
    let alternatives = || alternatives.iter().flatten();
    let mut names: Vec<_> = alternatives().filter_map(|own| own.dnsname()).collect();
    let addresses: Vec<_> = alternatives().filter_map(|own| own.ipaddress()).collect();
    let octets = host.parse().ok().map(|own| match own {
        IpAddr::V4(own) => own.octets().to_vec(),
        IpAddr::V6(own) => own.octets().to_vec(),
    });
    let has_own_kind = match octets {
        Some(octets) if addresses.contains(&octets.as_slice()) => return true,
        Some(_) if dialect == Dialect::Mysql => return false,
        Some(_) => !addresses.is_empty(),
        None => !names.is_empty(),
    };
    let common = certificate
        .subject_name()
        .entries_by_nid(Nid::COMMONNAME)
        .next();
    names.extend(
        common
            .and_then(|own| std::str::from_utf8(own.data().as_slice()).ok())
            .filter(|_| !has_own_kind),
    );
    names.iter().any(|name| is_match(name, host))
}

fn end_point(certificate: &X509) -> Option<Vec<u8>> {
    let algorithms = certificate
        .signature_algorithm()
        .object()
        .nid()
        .signature_algorithms()?;
    let digest = match algorithms.digest {
        Nid::MD5 | Nid::SHA1 => MessageDigest::sha256(),
        other => MessageDigest::from_nid(other)?,
    };
    Some(certificate.digest(digest).ok()?.to_vec())
}

fn unverified(reason: &str) -> Error {
    Error::new(Code::PermissionDenied, format!("failed to verify the server: {reason}"))
        .with_hint("set sslrootcert in the URL to the CA certificate, and use a host that the server's certificate names")
}

/// Starts TLS on a socket whose server has agreed to it.
///
/// # Errors
/// `PERMISSION_DENIED` if the server cannot be verified, `INVALID_SPEC` or `UNAVAILABLE`.
pub async fn start_tls(
    address: &Address,
    host: &Host,
    socket: Box<dyn Socket>,
) -> Result<Encrypted> {
    let socket = BufReader::with_capacity(READ_AHEAD_BYTES, socket);
    let mut stream = SslStream::new(session(address, host)?, socket).map_err(unusable("TLS"))?;
    if let Err(error) = Pin::new(&mut stream).connect().await {
        let (result, verifies) = (
            stream.ssl().verify_result(),
            stream.ssl().verify_mode() != SslVerifyMode::NONE,
        );
        return Err(match verifies && result != X509VerifyResult::OK {
            true => unverified(result.error_string()),
            false => address.dialect.broken(error),
        });
    }
    let certificate = stream
        .ssl()
        .peer_certificate()
        .ok_or_else(|| unverified("it has no certificate"))?;
    if address.ssl_mode == SslMode::VerifyFull
        && !names_host(&certificate, &host.name, address.dialect)
    {
        return Err(unverified(&format!(
            "its certificate does not name {}",
            host.name
        )));
    }
    Ok(Encrypted {
        socket: Box::new(stream),
        end_point: end_point(&certificate),
    })
}

impl Address {
    /// Whether a failure of TLS may be followed by an attempt without it. A CA in the URL is always enforced.
    #[must_use]
    pub fn may_drop_tls(&self) -> bool {
        self.ssl_mode == SslMode::Prefer && !self.is_in_url("sslrootcert")
    }
}

#[cfg(test)]
mod tests {
    use super::is_match;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let hosts = [
            "db.example.com",
            "DB.Example.com",
            "a.db.example.com",
            "example.com",
            ".example.com",
        ];
        assert_eq!(
            hosts.map(|host| is_match("*.example.com", host)),
            [true, true, false, false, false]
        );
    }
}
