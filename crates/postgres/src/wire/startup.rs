//! Opens a session: the socket, TLS, fixed settings and authentication.

use bytes::{Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use ring::digest;
use tidegate_capture::{Address, Dialect, Socket, SslMode, start_tls};
use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::{Connection, Fields, broken, malformed, server_error};

/// Values arrive as text, so the copy and the stream need the same settings, whatever the role's defaults are.
const SETTINGS: [(&str, &str); 15] = [
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "iso_8601"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("search_path", "pg_catalog"),
    // A policy would hide rows silently; this makes it an error.
    ("row_security", "off"),
    ("statement_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("synchronous_commit", "local"),
    ("jit", "off"),
];

const AUTHENTICATED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

pub(super) async fn connect(address: &Address, setting: (&str, &str)) -> Result<Connection> {
    let connecting = async {
        let (socket, certificate) = open_socket(address).await?;
        let mut connection = Connection {
            socket,
            input: BytesMut::new(),
            transcoder: None,
            silence_max: super::SILENCE_MAX,
        };
        let own = [
            ("user", address.user.as_str()),
            ("database", address.database()),
            ("application_name", &address.application),
            setting,
        ];
        let options = address.options.as_deref().map(|text| ("options", text));
        let mut message = BytesMut::new();
        frontend::startup_message(own.into_iter().chain(options).chain(SETTINGS), &mut message)
            .map_err(broken)?;
        connection.write(&message).await?;
        authenticate(&mut connection, address, certificate).await?;
        loop {
            match connection.receive().await? {
                (b'Z', _) => return Ok(connection),
                (b'S', body) if body.starts_with(b"server_encoding\0") => {
                    let mut fields = Fields(&body);
                    let name = fields.terminated().and_then(|_| fields.terminated())?;
                    connection.transcoder = super::Transcoder::of(&String::from_utf8_lossy(name));
                }
                (b'E', body) => return Err(server_error(&body)),
                _ => {}
            }
        }
    };
    let connected = Dialect::Postgres
        .within(address.timeout, Box::pin(connecting))
        .await;
    connected.map_err(|e| e.context(format!("database {address}")))
}

/// The socket and, with TLS, the server's certificate.
async fn open_socket(address: &Address) -> Result<(Box<dyn Socket>, Option<Vec<u8>>)> {
    if address.host.starts_with('/') {
        let path = format!("{}/.s.PGSQL.{}", address.host, address.port);
        let socket = UnixStream::connect(path).await.map_err(broken)?;
        return Ok((Box::new(socket), None));
    }
    let socket = TcpStream::connect((address.host.as_str(), address.port)).await;
    let mut socket = socket.map_err(broken)?;
    socket.set_nodelay(true).map_err(broken)?;
    if address.ssl_mode == SslMode::Disable {
        return Ok((Box::new(socket), None));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await.map_err(broken)?;
    match socket.read_u8().await.map_err(broken)? {
        b'S' => {
            let socket = Box::pin(start_tls(address, socket)).await?;
            let chain = socket.get_ref().1.peer_certificates();
            let certificate = chain.and_then(<[_]>::first).map(|own| own.to_vec());
            Ok((Box::new(socket), certificate))
        }
        b'N' if address.ssl_mode == SslMode::Prefer => Ok((Box::new(socket), None)),
        b'N' => Err(denied(
            "sslmode requires TLS, but the server has it turned off",
        )),
        _ => Err(malformed("response").with_hint("check the host and the port")),
    }
}

fn denied(message: &str) -> Error {
    Error::new(Code::PermissionDenied, message)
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

async fn authenticate(
    connection: &mut Connection,
    address: &Address,
    certificate: Option<Vec<u8>>,
) -> Result<()> {
    let (kind, data) = request(connection).await?;
    let certificate = certificate.filter(|_| address.binds_channel && kind == SASL);
    if address.binds_channel && certificate.is_none() {
        return Err(denied("channel_binding=require needs TLS and SCRAM"));
    }
    let password = || {
        let password = address.password().map(str::as_bytes);
        password.ok_or_else(|| {
            Error::new(Code::InvalidSpec, "the server asks for a password")
                .with_hint("set PGPASSWORD, or source.postgres.password in the pipeline file")
        })
    };
    match kind {
        AUTHENTICATED => return Ok(()),
        CLEARTEXT => connection.send(b'p', &[password()?, &[0]].concat()).await?,
        MD5 => {
            let salt = Fields(&data).u32()?.to_be_bytes();
            let hash = md5_hash(address.user.as_bytes(), password()?, salt) + "\0";
            connection.send(b'p', hash.as_bytes()).await?;
        }
        SASL => scram(connection, password()?, certificate).await?,
        _ => {
            let message = "the server asks for an unsupported authentication method";
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("use scram-sha-256, md5, password or cert in pg_hba.conf"));
        }
    }
    expect_request(connection, AUTHENTICATED).await.map(drop)
}

/// With a certificate, the exchange is bound to it.
async fn scram(
    connection: &mut Connection,
    password: &[u8],
    certificate: Option<Vec<u8>>,
) -> Result<()> {
    let (mechanism, binding) = match certificate {
        Some(certificate) => (
            SCRAM_SHA_256_PLUS,
            ChannelBinding::tls_server_end_point(end_point(&certificate)),
        ),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    let failed = |e| denied("SCRAM authentication failed").with_source(e);
    let mut scram = ScramSha256::new(password, binding);
    let mut message = BytesMut::new();
    frontend::sasl_initial_response(mechanism, scram.message(), &mut message).map_err(failed)?;
    connection.write(&message).await?;
    let challenge = expect_request(connection, SASL_CONTINUE).await?;
    scram.update(&challenge).map_err(failed)?;
    connection.send(b'p', scram.message()).await?;
    let proof = expect_request(connection, SASL_FINAL).await?;
    scram.finish(&proof).map_err(failed)
}

/// The certificate's hash for channel binding, by the hash function of its signature (RFC 5929).
fn end_point(certificate: &[u8]) -> Vec<u8> {
    const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01";
    const ECDSA: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03";
    let has = |family: &[u8], last: u8| {
        let mut windows = certificate.windows(family.len() + 1);
        windows.any(|window| window.split_last() == Some((&last, family)))
    };
    let algorithm = if has(RSA, 12) || has(ECDSA, 3) {
        &digest::SHA384
    } else if has(RSA, 13) || has(ECDSA, 4) {
        &digest::SHA512
    } else {
        &digest::SHA256
    };
    digest::digest(algorithm, certificate).as_ref().to_vec()
}
