//! Opens a session: the socket, TLS, authentication and fixed settings.

use bytes::BufMut;
use mysql_common::scramble::{scramble_native, scramble_sha256};
use tidegate_capture::{Address, SslMode, start_tls};
use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::{Connection, END, Fields, OK, broken, malformed, utf8};

/// The copy and the binlog must give the same values, whatever the server's defaults are. A reader may pause while
/// its rows are committed.
const SETTINGS: &str = "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', autocommit = 1, \
    transaction_isolation = 'REPEATABLE-READ', max_execution_time = 0, sql_select_limit = 18446744073709551615, \
    sql_big_selects = 1, lock_wait_timeout = 30, net_write_timeout = 3600, wait_timeout = 86400, \
    cte_max_recursion_depth = 1000, information_schema_stats_expiry = 0";

/// Long passwords, protocol 4.1, transactions, secure connection, plugins, long plugin data, and no EOF packets.
const CAPABILITIES: u32 = 1 | 1 << 9 | 1 << 13 | 1 << 15 | 1 << 19 | 1 << 21 | 1 << 24;
const TLS: u32 = 1 << 11;
const UTF8MB4: u8 = 45;
const NONCE_BYTES: usize = 20;

const SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";
const MORE_DATA: u8 = 1;
const REQUEST_KEY: u8 = 2;
const FAST_SUCCESS: u8 = 3;
const FULL_AUTHENTICATION: u8 = 4;

struct Greeting {
    offers_tls: bool,
    nonce: Vec<u8>,
}

fn greeting(message: &[u8]) -> Result<Greeting> {
    let mut fields = Fields(message);
    if fields.u8()? != 10 {
        return Err(malformed("greeting").with_hint("check the host and the port"));
    }
    let version = utf8(fields.terminated()?)?;
    if version.contains("MariaDB") {
        return Err(Address::mariadb_refusal());
    }
    if version.starts_with("5.") {
        let message = format!("expected MySQL 8.4 or later, found {version}");
        return Err(Error::new(Code::Unsupported, message));
    }
    let (_, first, _) = (fields.uint(4)?, fields.bytes(8)?, fields.u8()?);
    let (capabilities, _) = (fields.uint(2)? as u32, fields.bytes(16)?);
    Ok(Greeting {
        offers_tls: capabilities & TLS != 0,
        nonce: [first, fields.bytes(NONCE_BYTES - 8)?].concat(),
    })
}

/// The start of the response to the greeting, which alone asks for TLS.
fn response(uses_tls: bool) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_u32_le(CAPABILITIES | if uses_tls { TLS } else { 0 });
    message.put_u32_le(1 << 30);
    message.put_u8(UTF8MB4);
    message.put_bytes(0, 23);
    message
}

/// Reads no further than the greeting, because TLS may take over the socket.
async fn read_greeting(socket: &mut (impl AsyncReadExt + Unpin)) -> Result<Greeting> {
    let header = socket.read_u32_le().await.map_err(broken)?;
    if header > 0xffff {
        return Err(malformed("greeting").with_hint("check the host and the port"));
    }
    let mut message = vec![0; header as usize];
    socket.read_exact(&mut message).await.map_err(broken)?;
    match message.split_first() {
        Some((&super::ERROR, body)) => Err(super::server_error(body)),
        _ => greeting(&message),
    }
}

pub(super) async fn connect(address: &Address) -> Result<Connection> {
    let is_local = address.host.starts_with('/');
    let (mut connection, nonce, uses_tls) = if is_local {
        let mut socket = UnixStream::connect(&address.host).await.map_err(broken)?;
        let nonce = read_greeting(&mut socket).await?.nonce;
        (Connection::new(Box::new(socket), 1), nonce, false)
    } else {
        connect_tcp(address).await?
    };
    let password = address.password().unwrap_or_default().as_bytes();
    let mut message = response(uses_tls);
    let proof = prove(SHA2, &nonce, password)?;
    message.extend([address.user.as_bytes(), &[0, proof.len() as u8], &proof].concat());
    message.extend([SHA2.as_bytes(), &[0]].concat());
    connection.send(&message).await?;
    let is_private = uses_tls || is_local;
    let authenticated = authenticate(&mut connection, nonce, password, is_private).await;
    authenticated.map_err(|error| match error.code() {
        Code::PermissionDenied if address.password().is_none() => {
            error.with_hint("set MYSQL_PWD, or source.mysql.password in the pipeline file")
        }
        _ => error,
    })?;
    connection.query(SETTINGS).await?;
    Ok(connection)
}

/// Returns the connection, the server's nonce, and whether TLS is used.
async fn connect_tcp(address: &Address) -> Result<(Connection, Vec<u8>, bool)> {
    let socket = TcpStream::connect((address.host.as_str(), address.port)).await;
    let mut socket = socket.map_err(broken)?;
    socket.set_nodelay(true).map_err(broken)?;
    let Greeting { offers_tls, nonce } = read_greeting(&mut socket).await?;
    if !offers_tls && address.ssl_mode > SslMode::Prefer {
        let message = "sslmode requires TLS, but the server has it turned off";
        return Err(Error::new(Code::PermissionDenied, message));
    }
    if !offers_tls || address.ssl_mode == SslMode::Disable {
        return Ok((Connection::new(Box::new(socket), 1), nonce, false));
    }
    let request = response(true);
    let packet = [&[request.len() as u8, 0, 0, 1][..], &request].concat();
    socket.write_all(&packet).await.map_err(broken)?;
    let socket = Box::pin(start_tls(address, socket)).await?;
    Ok((Connection::new(Box::new(socket), 2), nonce, true))
}

fn prove(plugin: &str, nonce: &[u8], password: &[u8]) -> Result<Vec<u8>> {
    let proof = match plugin {
        SHA2 => scramble_sha256(nonce, password).map(Vec::from),
        NATIVE => scramble_native(nonce, password).map(Vec::from),
        _ => {
            let message =
                format!("the account uses the unsupported authentication plugin {plugin}");
            return Err(Error::new(Code::Unsupported, message)
                .with_hint(format!("use an account that is IDENTIFIED WITH {SHA2}")));
        }
    };
    Ok(proof.unwrap_or_default())
}

/// Answers the server's requests. The password itself is sent only over a private channel, or encrypted.
async fn authenticate(
    connection: &mut Connection,
    mut nonce: Vec<u8>,
    password: &[u8],
    is_private: bool,
) -> Result<()> {
    let terminated = [password, &[0]].concat();
    loop {
        let request = connection.receive().await?;
        let answer = match &*request {
            [OK, ..] => return Ok(()),
            [END, switch @ ..] => {
                let mut fields = Fields(switch);
                let plugin = utf8(fields.terminated()?)?;
                nonce = fields.0.iter().copied().take(NONCE_BYTES).collect();
                prove(plugin, &nonce, password)?
            }
            [MORE_DATA, FAST_SUCCESS] => continue,
            [MORE_DATA, FULL_AUTHENTICATION] if is_private => terminated.clone(),
            [MORE_DATA, FULL_AUTHENTICATION] => vec![REQUEST_KEY],
            [MORE_DATA, key @ ..] => {
                let masked = terminated.iter().zip(nonce.iter().cycle());
                encrypt(&Vec::from_iter(masked.map(|(own, mask)| own ^ mask)), key)?
            }
            _ => return Err(malformed("authentication request")),
        };
        connection.send(&answer).await?;
    }
}

/// The library panics on an invalid key, and on a password that is too long for the key.
fn encrypt(password: &[u8], key: &[u8]) -> Result<Vec<u8>> {
    let encrypted = std::panic::catch_unwind(|| mysql_common::crypto::encrypt(password, key));
    encrypted.map_err(|_| malformed("public key").with_hint("connect with TLS"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(version: &str) -> Vec<u8> {
        [&[10], version.as_bytes(), &[0], &[7; 44]].concat()
    }

    #[test]
    fn mariadb_and_old_servers_are_rejected() {
        assert_eq!(greeting(&message("8.4.2")).unwrap().nonce, [7; 20]);
        for version in ["5.5.5-10.11.6-MariaDB", "11.4.2-MariaDB-log", "5.7.44"] {
            let error = greeting(&message(version)).err().unwrap();
            assert_eq!(error.code(), Code::Unsupported, "{version}");
        }
    }

    #[test]
    fn a_truncated_greeting_or_an_invalid_key_is_an_error() {
        let whole = message("8.4.2");
        assert!((0..whole.len() - 1).all(|length| greeting(&whole[..length]).is_err()));
        assert!(encrypt(b"secret", b"not a key").is_err());
    }
}
