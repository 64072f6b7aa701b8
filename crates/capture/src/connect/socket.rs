//! Opens a TCP or Unix socket, directly or through an SSH tunnel.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tidegate_change::Result;
use tokio::net::{TcpStream, UnixStream};

use super::paced::PacedSocket;
use super::{Socket, tunnel};
use crate::{Address, Dialect, Host};

/// Connects to one host of an address.
///
/// # Errors
/// `UNAVAILABLE`, or `PERMISSION_DENIED` if an SSH server cannot be verified or rejects the key.
pub async fn open_socket(address: &Address, host: &Host) -> Result<Box<dyn Socket>> {
    let place = match address.dialect {
        Dialect::Postgres if host.is_local() => format!("{}/.s.PGSQL.{}", host.target, host.port),
        _ => host.target.clone(),
    };
    Ok(match address.get("ssh") {
        Some(server) => Box::new(PacedSocket::new(
            tunnel::open(address, server, (place, host.port)).await?,
        )),
        None if host.is_local() => Box::new(PacedSocket::new(
            UnixStream::connect(place)
                .await
                .map_err(|e| address.dialect.broken(e))?,
        )),
        None => Box::new(PacedSocket::new(
            open_tcp(address, &place, host.port).await?,
        )),
    })
}

/// A query may be silent for any time, so keepalives find a dead peer: by default within two minutes.
pub(super) async fn open_tcp(address: &Address, host: &str, port: u16) -> Result<TcpStream> {
    let number = |name, default| -> Result<u32> {
        Ok(address
            .number(name)?
            .filter(|own| *own > 0)
            .unwrap_or(default))
    };
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(number("keepalives_idle", 60)?.into()))
        .with_interval(Duration::from_secs(
            number("keepalives_interval", 10)?.into(),
        ))
        .with_retries(number("keepalives_count", 6)?);
    let user_timeout = address
        .number("tcp_user_timeout")?
        .map(Duration::from_millis);
    let connecting = async {
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        if address.get("keepalives") != Some("0") {
            SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
        }
        #[cfg(target_os = "linux")]
        SockRef::from(&socket).set_tcp_user_timeout(user_timeout)?;
        Ok(socket)
    };
    connecting
        .await
        .map_err(|e: std::io::Error| address.dialect.broken(e))
}
