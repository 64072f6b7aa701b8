//! Opens a session: the socket, TLS, authentication and fixed settings.

use bytes::BufMut;
use tidegate_capture::{Address, SslMode, open_socket, start_tls};
use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::authentication::{Exchange, NATIVE, NONCE_BYTES, SHA2};
use super::cancel::Canceller;
use super::{Connection, Fields, Server, broken, cell, malformed, utf8};

const NO_EOF_PACKETS: u32 = 1 << 24;
/// Long passwords, protocol 4.1, transactions, secure connection, plugins, and long plugin data.
const CAPABILITIES: u32 = 1 | 1 << 9 | 1 << 13 | 1 << 15 | 1 << 19 | 1 << 21 | NO_EOF_PACKETS;
const TLS: u32 = 1 << 11;
const UTF8MB4: u8 = 45;

struct Greeting {
    id: u32,
    offers_tls: bool,
    nonce: Vec<u8>,
    plugin: &'static str,
}

fn greeting(message: &[u8]) -> Result<Greeting> {
    let mut fields = Fields(message);
    if fields.u8()? != 10 {
        return Err(malformed("greeting").with_hint("check the host and the port"));
    }
    let version = utf8(fields.terminated()?)?;
    let (id, first, _) = (fields.uint(4)? as u32, fields.bytes(8)?, fields.u8()?);
    let (low, _, high, _) = (
        fields.uint(2)?,
        fields.bytes(3)?,
        fields.uint(2)?,
        fields.bytes(11)?,
    );
    let (capabilities, nonce) = (
        (high << 16 | low) as u32,
        [first, fields.bytes(NONCE_BYTES - 8)?].concat(),
    );
    if capabilities & NO_EOF_PACKETS == 0 {
        let message = format!("expected MySQL 5.7 or MariaDB 10.5 or later, found {version}");
        return Err(Error::new(Code::Unsupported, message));
    }
    let is_native = fields
        .0
        .get(1..)
        .is_some_and(|name| name.starts_with(NATIVE.as_bytes()));
    Ok(Greeting {
        id,
        offers_tls: capabilities & TLS != 0,
        nonce,
        plugin: if is_native { NATIVE } else { SHA2 },
    })
}

/// The start of the response to the greeting, which alone asks for TLS.
fn response(has_tls: bool) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_u32_le(CAPABILITIES | if has_tls { TLS } else { 0 });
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

fn uses_tls(mode: SslMode, is_offered: bool, is_local: bool) -> Result<bool> {
    match mode {
        SslMode::Disable => Ok(false),
        SslMode::Allow | SslMode::Prefer => Ok(is_offered && !is_local),
        _ if is_offered => Ok(true),
        _ => Err(Error::new(
            Code::PermissionDenied,
            "sslmode requires TLS, but the server has it turned off",
        )),
    }
}

pub(super) async fn connect(address: &Address) -> Result<Connection> {
    let host = address
        .hosts()
        .first()
        .ok_or_else(|| Error::internal("a database URL has no host"))?;
    let (login, mut socket) = (
        address.login(host).await?,
        open_socket(address, host).await?,
    );
    let Greeting {
        id,
        offers_tls,
        nonce,
        plugin,
    } = read_greeting(&mut socket).await?;
    let has_tls = uses_tls(address.ssl_mode, offers_tls, host.is_local())?;
    let mut message = response(has_tls);
    if has_tls {
        let packet = [&[message.len() as u8, 0, 0, 1][..], &message].concat();
        socket.write_all(&packet).await.map_err(broken)?;
        socket = Box::pin(start_tls(address, host, socket)).await?.socket;
    }
    let mut connection = Connection::new(socket, 1 + u8::from(has_tls));
    let password = login.password.as_deref().unwrap_or_default().as_bytes();
    let mut exchange = Exchange {
        address,
        password,
        nonce,
        has_tls,
        is_local: host.is_local(),
        trusts_sent_key: super::authentication::trusts_sent_key(address, host),
        awaits_key: false,
    };
    let proof = exchange.prove(plugin)?;
    message.extend(
        [
            login.user.as_bytes(),
            &[0, proof.len() as u8],
            &proof,
            plugin.as_bytes(),
            &[0],
        ]
        .concat(),
    );
    connection.send(&message).await?;
    exchange
        .finish(&mut connection)
        .await
        .map_err(|error| match error.code() {
            Code::PermissionDenied if login.password.is_none() => {
                error.with_hint("set MYSQL_PWD, or source.mysql.password in the pipeline file")
            }
            _ => error,
        })?;
    // A proxy's greeting has its own version.
    connection.server = Server::of(&cell::<String>(
        &connection.row("SELECT @@version LIMIT 1").await?,
        0,
    )?);
    connection.query(&connection.server.settings()).await?;
    connection.canceller = Some(Box::new(Canceller::new(address, id)));
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_greeting_or_an_old_server_is_an_error() {
        let message = |filler| [&[10][..], b"5.6.51\0", &[filler; 44]].concat();
        let whole = message(7);
        assert_eq!(greeting(&whole).unwrap().nonce, [7; 20]);
        assert!((0..whole.len() - 1).all(|length| greeting(&whole[..length]).is_err()));
        assert_eq!(
            greeting(&message(6)).err().unwrap().code(),
            Code::Unsupported
        );
    }
}
