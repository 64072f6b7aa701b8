//! A connection through an SSH server. Each has its own session, so that one that is not read stalls no other.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::time::Duration;

use ssh2::{BlockDirections, Channel, MethodType, Session};
use tidegate_change::quoting::shell_word;
use tidegate_change::{Code, Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Interest};

use super::known_hosts::known_keys;
use super::sleep;
use super::socket::open_tcp;
use super::url::{invalid, split_port};
use crate::Address;

const BUFFER_BYTES: usize = 256 << 10;
const KEEPALIVE_SECONDS: u32 = 10;
/// The tunnel ends after this many keepalives without a reply.
const UNANSWERED_MAX: u32 = 4;
const DEFAULT_KEYS: [&str; 3] = [".ssh/id_ed25519", ".ssh/id_ecdsa", ".ssh/id_rsa"];

struct Server {
    user: String,
    host: String,
    port: u16,
}

struct Tunnel {
    channel: Channel,
    session: Session,
    socket: TcpStream,
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(Code::Unavailable, "the SSH tunnel failed").with_source(error)
}

/// Connects to a host and port, or a Unix socket, as `server` sees it.
pub(super) async fn open(
    address: &Address,
    server: &str,
    target: (String, u16),
) -> Result<DuplexStream> {
    let malformed = || invalid("ssh: expected USER@HOST or USER@HOST:PORT");
    let (user, place) = server.rsplit_once('@').ok_or_else(malformed)?;
    let (host, port) = split_port(place);
    let port = if port.is_empty() {
        22
    } else {
        port.parse().map_err(|_| malformed())?
    };
    let (own, address) = (
        Server {
            user: user.to_owned(),
            host: host.to_owned(),
            port,
        },
        address.clone(),
    );
    let opening = async {
        let socket = open_tcp(&address, host, port)
            .await?
            .into_std()
            .map_err(failed)?;
        let opened =
            tokio::task::spawn_blocking(move || Tunnel::open(&address, &own, socket, &target))
                .await;
        opened.map_err(|e| Error::internal("the SSH handshake panicked").with_source(e))?
    };
    let mut tunnel = opening
        .await
        .map_err(|e| e.context(format!("SSH server {place}")))?;
    let (near, mut far) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        // The user of the connection sees that it was closed.
        if let Err(error) = tunnel.relay(&mut far).await {
            tracing::warn!(%error, "an SSH tunnel failed");
        }
    });
    Ok(near)
}

/// Agrees on a type of host key that is known, and checks the key.
fn shake_hands(session: &mut Session, address: &Address, server: &Server) -> Result<()> {
    let read =
        |path: &Path| std::fs::read_to_string(path).map_err(|e| Error::io(path.display(), e));
    let file = address.file("ssh_known_hosts", Some(".ssh/known_hosts"));
    let text = file.as_deref().map(read).transpose()?.unwrap_or_default();
    let keys = known_keys(&text, &server.host, server.port).map_err(failed)?;
    let denied = |message| {
        Error::new(Code::PermissionDenied, message).with_hint(format!(
            "check the key that `ssh-keyscan -p {} {}` prints, and add it to ~/.ssh/known_hosts or the file in ssh_known_hosts",
 server.port, shell_word(&server.host)
        ))
    };
    if keys.is_empty() {
        return Err(denied("its host key is not known"));
    }
    let kinds = keys.iter().map(|key| match key.kind {
        "ssh-rsa" => "rsa-sha2-512,rsa-sha2-256",
        kind => kind,
    });
    session
        .method_pref(MethodType::HostKey, &Vec::from_iter(kinds).join(","))
        .map_err(failed)?;
    session.handshake().map_err(failed)?;
    match session.host_key() {
        Some((found, _)) if keys.iter().any(|key| key.bytes == found) => Ok(()),
        _ => Err(denied("its host key differs from the known one")),
    }
}

/// Tries `ssh_key`, or else the agent and the default keys.
fn log_in(session: &Session, address: &Address, user: &str) -> Result<()> {
    if address.get("ssh_key").is_none() && session.userauth_agent(user).is_ok() {
        return Ok(());
    }
    let mut keys = Vec::from_iter(
        DEFAULT_KEYS
            .iter()
            .filter_map(|name| address.file("ssh_key", Some(name))),
    );
    keys.dedup();
    let mut error = Error::new(
        Code::PermissionDenied,
        format!("failed to log in as {user}"),
    )
    .with_hint("set ssh_key in the URL to a private key that the server accepts");
    for key in keys {
        match session.userauth_pubkey_file(
            user,
            None,
            &key,
            Some(address.get("ssh_passphrase").unwrap_or_default()),
        ) {
            Ok(()) if session.authenticated() => return Ok(()),
            Ok(()) => {}
            Err(cause) => error = error.with_source(cause),
        }
    }
    Err(error)
}

/// None if the call would block.
fn unless_blocked(outcome: io::Result<usize>) -> io::Result<Option<usize>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Waits for a socket that the library reads and writes by itself. The next call waits for a new event.
async fn take_readiness(socket: &tokio::net::TcpStream, interest: Interest) -> io::Result<()> {
    socket.ready(interest).await?;
    unless_blocked(socket.try_io(interest, || Err(ErrorKind::WouldBlock.into()))).map(drop)
}

impl Tunnel {
    fn open(
        address: &Address,
        server: &Server,
        socket: TcpStream,
        (host, port): &(String, u16),
    ) -> Result<Self> {
        let mut session = Session::new().map_err(failed)?;
        session.set_tcp_stream(socket.try_clone().map_err(failed)?);
        session.set_timeout(address.timeout.as_millis().try_into().unwrap_or(u32::MAX));
        shake_hands(&mut session, address, server)?;
        log_in(&session, address, &server.user)?;
        let channel = match host.starts_with('/') {
            true => session.channel_direct_streamlocal(host, None),
            false => session.channel_direct_tcpip(host, *port, None),
        };
        let unreachable = |e| {
            Error::new(
                Code::Unavailable,
                format!("it failed to connect to {host}:{port}"),
            )
            .with_source(e)
        };
        let channel = channel.map_err(unreachable)?;
        session.set_keepalive(true, KEEPALIVE_SECONDS);
        session.set_blocking(false);
        Ok(Self {
            channel,
            session,
            socket,
        })
    }

    /// Copies bytes in both directions, until either side closes.
    async fn relay(&mut self, client: &mut DuplexStream) -> io::Result<()> {
        let socket = tokio::net::TcpStream::from_std(self.socket.try_clone()?)?;
        let (mut reader, mut writer) = tokio::io::split(client);
        let (mut up, mut down, mut pending) = (
            Vec::with_capacity(BUFFER_BYTES),
            vec![0; BUFFER_BYTES],
            0..0,
        );
        let interval = Duration::from_secs(KEEPALIVE_SECONDS.into());
        let (mut tick, mut unanswered) = (Box::pin(sleep(interval)), 0);
        loop {
            while !up.is_empty()
                && let Some(written @ 1..) = unless_blocked(self.channel.write(&up))?
            {
                up.drain(..written);
            }
            if pending.is_empty() {
                match unless_blocked(self.channel.read(&mut down))? {
                    Some(0) if self.channel.eof() => return Ok(()),
                    read => pending = 0..read.unwrap_or(0),
                }
            }
            let directions = self.session.block_directions();
            let is_sending = matches!(
                directions,
                BlockDirections::Outbound | BlockDirections::Both
            );
            tokio::select! {
                written = writer.write(&down[pending.clone()]), if !pending.is_empty() => match written {
                    Ok(count) => (pending.start, unanswered) = (pending.start + count, 0),
                    Err(_) => return Ok(()),
                },
                read = reader.read_buf(&mut up), if up.is_empty() => if read? == 0 {
                    return Ok(());
                },
                ready = take_readiness(&socket, Interest::READABLE), if pending.is_empty() || !up.is_empty() => {
                    ready?;
                    unanswered = 0;
                }
                ready = take_readiness(&socket, Interest::WRITABLE), if is_sending => ready?,
                () = &mut tick => {
                    // Replies are not read while the client does not read.
                    (tick, unanswered) = (Box::pin(sleep(interval)), unanswered + u32::from(pending.is_empty()));
                    if unanswered > UNANSWERED_MAX {
                        return Err(io::Error::new(ErrorKind::TimedOut, "the SSH server does not answer keepalives"));
                    } else if !is_sending {
                        self.session.keepalive_send()?;
                    }
                }
            }
        }
    }
}

impl Drop for Tunnel {
    /// The library frees a session only if it need not wait for the server.
    fn drop(&mut self) {
        if let Err(error) = self.socket.shutdown(Shutdown::Both) {
            tracing::debug!(%error, "an SSH tunnel was closed already");
        }
    }
}
