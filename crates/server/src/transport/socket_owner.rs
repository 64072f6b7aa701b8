//! Finds the user who opened a TCP connection from this machine.
//!
//! Linux records the owner of every socket. The client's end of a loopback connection is the socket whose local
//! address is the client's and whose remote address is the node's. A socket that its process has closed has no inode,
//! and may be reported as root's, so it has no owner here.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

// These constants and the layouts below are from sock_diag(7).
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;

/// The user id of the client, or None if its socket is closed or the system does not tell.
pub(super) async fn owner_of(client: SocketAddr, node: SocketAddr) -> Option<u32> {
    if let Ok(owner) = ask_kernel(client, node) {
        return owner;
    }
    // Some kernels and sandboxes have only the list of all sockets, which takes milliseconds to read.
    let listed = tokio::task::spawn_blocking(move || search_lists(client, node)).await;
    listed
        .unwrap_or_else(|error| Err(error.into()))
        .inspect_err(|error| tracing::warn!(%error, "failed to find the user of a connection"))
        .ok()?
}

/// Looks up one socket. The kernel answers before the request returns, so this does not wait.
fn ask_kernel(client: SocketAddr, node: SocketAddr) -> io::Result<Option<u32>> {
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let padded = |address: SocketAddr| {
        let mut bytes = octets(address.ip());
        bytes.resize(16, 0);
        bytes
    };
    let request = [
        // The header, whose sequence number and port id are zero.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // A TCP socket in any state.
        &[family, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        &client.port().to_be_bytes(),
        &node.port().to_be_bytes(),
        &padded(client),
        &padded(node),
        // Any interface, and no cookie.
        &[0; 4],
        &[0xff; 8],
    ];
    let protocol = Protocol::from(NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
    socket.set_nonblocking(true)?;
    socket.send(&request.concat())?;
    let mut reply = [0; 512];
    let length = socket.read(&mut reply)?;

    let (header, found) = reply.split_at(HEADER_BYTES);
    if length < HEADER_BYTES + 72 || header[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(ErrorKind::NotFound.into());
    }
    let number = |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| found[at + byte]));
    let (state, user, inode) = (found[1], number(64), number(68));
    // Without such a connection, the kernel reports a socket that listens on the client's port.
    Ok((state != TCP_LISTEN && inode != 0).then_some(user))
}

fn search_lists(client: SocketAddr, node: SocketAddr) -> io::Result<Option<u32>> {
    // Java and gRPC's C library reach an IPv4 address through an IPv6 socket.
    let mapped = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (ip.to_ipv6_mapped(), address.port()).into(),
        IpAddr::V6(_) => address,
    };
    let list = std::fs::read_to_string("/proc/net/tcp")?;
    if let Some(owner) = listed_owner(&list, client, node) {
        return Ok(Some(owner));
    }
    match std::fs::read_to_string("/proc/net/tcp6") {
        Ok(list) => Ok(listed_owner(&list, mapped(client), mapped(node))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The list prints an address as words in the machine's byte order: 127.0.0.1:7420 is `0100007F:1CFC` on x86.
fn listed_owner(list: &str, client: SocketAddr, node: SocketAddr) -> Option<u32> {
    let [client, node] = [client, node].map(|address| {
        let bytes = octets(address.ip());
        let words = bytes.as_chunks().0.iter();
        let words = words.map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
        format!("{}:{:04X}", words.collect::<String>(), address.port())
    });
    list.lines()
        .find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [_, local, remote, _, _, _, _, user, _, inode, ..]
                if local == client && remote == node && inode != "0" =>
            {
                user.parse().ok()
            }
            _ => None,
        })
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_connection_has_an_owner_until_the_client_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = listener.local_addr().unwrap();
        let stream = TcpStream::connect(node).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let own = Some(rustix::process::geteuid().as_raw());
        assert_eq!(owner_of(client, node).await, own);
        assert_eq!(search_lists(client, node).unwrap(), own);

        drop(stream);
        assert_eq!(owner_of(client, node).await, None);
        assert_eq!(search_lists(client, node).unwrap(), None);
    }
}
