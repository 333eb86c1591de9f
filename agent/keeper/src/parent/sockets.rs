//! The TCP sockets that listen on a port, in the agent's network namespace.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    net::IpAddr,
};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};

/// From `linux/sock_diag.h` and `net/tcp_states.h`. The libc crate lacks them.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u32 = 10;
/// The sizes of `nlmsghdr` and of `inet_diag_req_v2`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
/// The kernel makes no datagram of a reply larger than 8 KiB, unless its reader has offered more room.
const REPLY_BYTES_MAX: usize = 8_192;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Listener {
    pub address: IpAddr,
    /// The number by which `/proc/PID/fd` shows the socket.
    pub inode: u32,
}

/// Lists the sockets of IPv4 and of IPv6.
pub(super) fn listeners(port: u16) -> io::Result<Vec<Listener>> {
    // The tables take milliseconds, and longer with many connections. But a sandbox or a kernel may lack `sock_diag`.
    ask_kernel(port).or_else(|_| read_tables(port))
}

/// Uses `sock_diag(7)`.
fn ask_kernel(port: u16) -> io::Result<Vec<Listener>> {
    let protocol = Some(netlink::SOCK_DIAG);
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        protocol,
    )?;
    let mut found = Vec::new();
    let mut reply = [0; REPLY_BYTES_MAX];
    for family in [libc::AF_INET, libc::AF_INET6] {
        send(&socket, &request(family as u8, port), SendFlags::DONTWAIT)?;

        // The kernel writes each part of its reply before the call for the last one returns, so nothing waits here.
        let mut is_complete = false;
        while !is_complete {
            let (length, _) = recv(&socket, &mut reply, RecvFlags::DONTWAIT)?;
            is_complete = parse_reply(&reply[..length], port, &mut found).ok_or(io::ErrorKind::Unsupported)?;
        }
    }
    Ok(found)
}

fn request(family: u8, port: u16) -> Vec<u8> {
    let length = HEADER_BYTES + REQUEST_BYTES;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;

    let mut bytes = Vec::with_capacity(length);
    bytes.extend((length as u32).to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.resize(HEADER_BYTES, 0);

    bytes.extend([family, libc::IPPROTO_TCP as u8, 0, 0]);
    bytes.extend((1_u32 << TCP_LISTEN).to_ne_bytes());
    bytes.extend(port.to_be_bytes());
    bytes.resize(length, 0);
    bytes
}

/// Adds the sockets of one datagram. Returns true if it ends the reply, and `None` if the kernel has refused.
fn parse_reply(mut bytes: &[u8], port: u16, found: &mut Vec<Listener>) -> Option<bool> {
    while !bytes.is_empty() {
        let length = u32::from_ne_bytes(field(bytes, 0)?) as usize;
        let kind = u16::from_ne_bytes(field(bytes, 4)?);
        let body = bytes.get(HEADER_BYTES..length)?;
        if kind != SOCK_DIAG_BY_FAMILY {
            let has_succeeded = i32::from(kind) == libc::NLMSG_DONE && field(body, 0)? == [0; 4];
            return has_succeeded.then_some(true);
        }

        // The positions are those in `inet_diag_msg`.
        let address = match i32::from(*body.first()?) {
            libc::AF_INET => IpAddr::from(field::<4>(body, 8)?),
            _ => IpAddr::from(field::<16>(body, 8)?),
        };
        let inode = u32::from_ne_bytes(field(body, 68)?);
        if field(body, 4)? == port.to_be_bytes() {
            found.push(Listener { address, inode });
        }
        bytes = bytes.get(length.next_multiple_of(4)..)?;
    }
    Some(false)
}

fn field<const N: usize>(bytes: &[u8], position: usize) -> Option<[u8; N]> {
    bytes.get(position..)?.first_chunk().copied()
}

/// Uses the tables of `proc_net(5)`.
fn read_tables(port: u16) -> io::Result<Vec<Listener>> {
    // A kernel without IPv6 lacks the second table.
    let tables = [Some(File::open("/proc/net/tcp")?), File::open("/proc/net/tcp6").ok()];
    let mut found = Vec::new();
    for line in tables
        .into_iter()
        .flatten()
        .flat_map(|table| BufReader::new(table).lines())
    {
        found.extend(parse_row(&line?, port));
    }
    Ok(found)
}

/// Returns `None` unless the row is that of a socket that listens on the port.
fn parse_row(row: &str, port: u16) -> Option<Listener> {
    let columns = Vec::from_iter(row.split_whitespace());
    let (address, own_port) = columns.get(1)?.split_once(':')?;
    let state = u32::from_str_radix(columns.get(3)?, 16).ok()?;
    if state != TCP_LISTEN || u16::from_str_radix(own_port, 16) != Ok(port) {
        return None;
    }

    // Each 8 digits show 4 bytes, in the machine's order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(address.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let address = match bytes.len() {
        4 => IpAddr::from(field::<4>(&bytes, 0)?),
        _ => IpAddr::from(field::<16>(&bytes, 0)?),
    };
    let inode = columns.get(9)?.parse().ok()?;
    Some(Listener { address, inode })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn both_sources_show_a_listener_and_not_its_connections() {
        // A machine may lack IPv6.
        let sockets = ["127.0.0.3:0", "[::1]:0", "[::ffff:127.0.0.3]:0"].map(TcpListener::bind);
        assert!(sockets[0].is_ok());

        for socket in sockets.into_iter().flatten() {
            let address = socket.local_addr().unwrap();
            let _client = TcpStream::connect(address).unwrap();
            let _connection = socket.accept().unwrap();

            let expected = [Listener {
                address: address.ip(),
                inode: rustix::fs::fstat(&socket).unwrap().st_ino.try_into().unwrap(),
            }];
            for source in [ask_kernel, read_tables] {
                // Another program may have the same port at another address.
                let mut found = source(address.port()).unwrap();
                found.retain(|listener| listener.address == address.ip());
                assert_eq!(found, expected);
            }
        }
    }
}
