//! A minimal DNS client.

use std::net::UdpSocket;
use std::time::Duration;

/// Encodes a query for one name. Type 1 is A.
pub(crate) fn query(name: &str, kind: u16) -> Vec<u8> {
    let mut packet = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').filter(|label| !label.is_empty()) {
        packet.push(u8::try_from(label.len()).unwrap());
        packet.extend_from_slice(label.as_bytes());
    }
    packet.push(0);
    packet.extend_from_slice(&kind.to_be_bytes());
    packet.extend_from_slice(&[0, 1]);
    packet
}

/// Sends a packet and returns the response, or `None` if none arrives within `wait`.
pub(crate) fn send(port: u16, packet: &[u8], wait: Duration) -> Option<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(wait)).unwrap();
    socket.send_to(packet, ("127.0.0.1", port)).unwrap();
    let mut response = vec![0; 65_535];
    let len = socket.recv(&mut response).ok()?;
    response.truncate(len);
    Some(response)
}

/// Returns the addresses of a name, or the response code of a failure, such as 3 for NXDOMAIN.
pub(crate) fn resolve(port: u16, name: &str) -> Result<Vec<[u8; 4]>, u8> {
    let question = query(name, 1);
    let response = send(port, &question, Duration::from_secs(5)).ok_or(u8::MAX)?;
    let (code, records) = (response[3] & 15, u16::from_be_bytes([response[6], response[7]]));
    if code != 0 {
        return Err(code);
    }
    // An A record consists of its name, ten bytes of fixed fields, and the address.
    let (mut found, mut at) = (Vec::new(), question.len());
    for _ in 0..records {
        at += if response[at] & 0xc0 == 0xc0 {
            2
        } else {
            response[at..].iter().position(|byte| *byte == 0).unwrap() + 1
        };
        let len = usize::from(u16::from_be_bytes([response[at + 8], response[at + 9]]));
        if response[at..at + 2] == [0, 1] {
            found.push(response[at + 10..at + 14].try_into().unwrap());
        }
        at += 10 + len;
    }
    found.sort_unstable();
    Ok(found)
}
