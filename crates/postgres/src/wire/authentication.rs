//! Answers the server's authentication request, unless `require_auth` or `channel_binding` rules it out.

use bytes::{Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use tidegate_capture::{Address, Login};
use tidegate_change::{Code, Error, Result};

use super::{Connection, Fields, malformed, server_error};

const AUTHENTICATED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;
const METHODS: [&str; 7] = [
    "none",
    "password",
    "md5",
    "scram-sha-256",
    "gss",
    "sspi",
    "oauth",
];

pub(super) fn denied(message: &str) -> Error {
    Error::new(Code::PermissionDenied, message)
}

/// Whether a `require_auth` list admits a method. It names either those that are allowed, or with `!` those that are not.
fn admits(list: &str, method: &str) -> Result<bool> {
    let prefix = if list.starts_with('!') { "!" } else { "" };
    let names = list.split(',').map(|own| {
        own.strip_prefix(prefix)
            .filter(|name| METHODS.contains(name))
    });
    let names: Vec<_> = names.collect::<Option<_>>().ok_or_else(|| {
        let message = format!(
            "require_auth: expected some of {}, all with ! or all without",
            METHODS.join(", ")
        );
        Error::new(Code::InvalidSpec, message)
    })?;
    Ok(names.contains(&method) == prefix.is_empty())
}

/// The next authentication request and its data.
async fn request(connection: &mut Connection) -> Result<(u32, Bytes)> {
    match connection.receive().await? {
        (b'R', body) => Ok((Fields(&body).u32()?, body.slice(4..))),
        (b'E', body) => Err(server_error(&body)),
        _ => Err(malformed("authentication request")),
    }
}

async fn expect_request(connection: &mut Connection, kind: u32) -> Result<Bytes> {
    match request(connection).await? {
        (found, data) if found == kind => Ok(data),
        _ => Err(malformed("authentication request")),
    }
}

/// `end_point` is the hash of the server's certificate.
pub(super) async fn authenticate(
    connection: &mut Connection,
    address: &Address,
    login: &Login,
    end_point: Option<Vec<u8>>,
) -> Result<()> {
    let (kind, data) = request(connection).await?;
    let offers = |mechanism: &str| {
        kind == SASL
            && data
                .split(|byte| *byte == 0)
                .any(|own| own == mechanism.as_bytes())
    };
    let method = match kind {
        AUTHENTICATED => "none",
        CLEARTEXT => "password",
        MD5 => "md5",
        _ if offers(SCRAM_SHA_256) || offers(SCRAM_SHA_256_PLUS) => "scram-sha-256",
        _ => {
            let message = "the server asks for an unsupported authentication method";
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("use scram-sha-256, md5, password or cert in pg_hba.conf"));
        }
    };
    if let Some(list) = address.get("require_auth")
        && !admits(list, method)?
    {
        return Err(denied(&format!(
            "require_auth is {list}, but the server's method is {method}"
        )));
    }
    let binding = address.get("channel_binding");
    let (mechanism, binding) = match end_point.filter(|_| binding != Some("disable")) {
        Some(hash) if offers(SCRAM_SHA_256_PLUS) => (
            SCRAM_SHA_256_PLUS,
            ChannelBinding::tls_server_end_point(hash),
        ),
        _ if binding == Some("require") => {
            return Err(denied("channel_binding=require needs TLS and SCRAM"));
        }
        // The server notices if its offer was removed on the way.
        Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    if kind == AUTHENTICATED {
        return Ok(());
    }
    let password = login
        .password
        .as_deref()
        .map(str::as_bytes)
        .ok_or_else(|| {
            Error::new(Code::InvalidSpec, "the server asks for a password")
                .with_hint("set PGPASSWORD, or source.postgres.password in the pipeline file")
        })?;
    match kind {
        CLEARTEXT => connection.send(b'p', &[password, &[0]].concat()).await?,
        MD5 => {
            let salt = Fields(&data).u32()?.to_be_bytes();
            let hash = md5_hash(login.user.as_bytes(), password, salt) + "\0";
            connection.send(b'p', hash.as_bytes()).await?;
        }
        _ => scram(connection, mechanism, ScramSha256::new(password, binding)).await?,
    }
    expect_request(connection, AUTHENTICATED).await.map(drop)
}

async fn scram(connection: &mut Connection, mechanism: &str, mut scram: ScramSha256) -> Result<()> {
    let failed = |e| denied("SCRAM authentication failed").with_source(e);
    let mut message = BytesMut::new();
    frontend::sasl_initial_response(mechanism, scram.message(), &mut message).map_err(failed)?;
    connection.write(&message).await?;
    let challenge = expect_request(connection, SASL_CONTINUE).await?;
    scram.update(&challenge).map_err(failed)?;
    connection.send(b'p', scram.message()).await?;
    let proof = expect_request(connection, SASL_FINAL).await?;
    scram.finish(&proof).map_err(failed)
}
