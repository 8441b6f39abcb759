//! UDP, Unix and netlink sockets. Libraries open them to look for a local daemon or for their own address, and those
//! uses work. No data leaves the machine, so only a real use counts as a refusal.

#![allow(non_upper_case_globals, reason = "libc names the numbers of the calls")]

use std::net::SocketAddrV4;

use nix::errno::Errno;
use nix::libc::*;

use super::sockets::{read_address, write_address, write_buffer};
use super::{Caller, Kernel, Kind, OtherSocket, Return};
use crate::tracee::Call;

const UDP_PORT: u16 = 32_768;

impl Kernel {
    /// Serves a call that only sockets have, or returns `None` unless its descriptor is one of these sockets.
    pub(super) fn serve_other_socket(&mut self, caller: Caller, call: &Call) -> Option<Return> {
        let number = call.number();
        let is_listed = matches!(number, SYS_read | SYS_write | SYS_writev | SYS_sendmmsg | SYS_recvmmsg);
        if !is_listed && !(SYS_connect..=SYS_getpeername).contains(&number) && !is_option_call(number) {
            return None;
        }
        let id = self.resolve(caller, call.args()[0]).ok()?;
        let Kind::OtherSocket(socket) = &self.objects[&id].kind else { return None };
        Some(match (socket.family, number) {
            (_, SYS_setsockopt) => Ok(0),
            (_, SYS_getsockopt) => write_buffer(caller, (call.args()[3], call.args()[4]), &[0; 4]),
            (AF_NETLINK, _) => self.serve_netlink(caller, id, call),
            // No daemon runs on the machine.
            (AF_UNIX, SYS_connect) => Err(Errno::ENOENT.into()),
            (AF_UNIX, _) => Err(self.decline("a named Unix socket", Errno::EOPNOTSUPP)),
            _ => self.serve_udp(caller, id, call),
        })
    }

    fn other_socket(&mut self, id: u64) -> &mut OtherSocket {
        let Kind::OtherSocket(socket) = &mut self.object(id).kind else { panic!("the caller has checked") };
        socket
    }

    fn serve_udp(&mut self, caller: Caller, id: u64, call: &Call) -> Return {
        let [_, b, c, ..] = call.args();
        let own_address = self.address;
        let socket = self.other_socket(id);
        match call.number() {
            SYS_bind => Ok(0),
            SYS_connect => {
                // Another family dissolves the association.
                socket.remote = read_address(caller, b).ok();
                Ok(0)
            }
            SYS_getpeername => write_address(caller, (b, c), socket.remote.ok_or(Errno::ENOTCONN)?),
            SYS_getsockname => {
                let loopback = socket.remote.map(|remote| *remote.ip()).filter(|ip| ip.is_loopback());
                write_address(caller, (b, c), SocketAddrV4::new(loopback.unwrap_or(own_address), UDP_PORT))
            }
            _ => Err(self.decline("UDP or a name server", Errno::ENETUNREACH)),
        }
    }

    fn serve_netlink(&mut self, caller: Caller, id: u64, call: &Call) -> Return {
        let [_, b, c, d, e, f] = call.args();
        let port = caller.process as u32;
        let address = |port: u32| [AF_NETLINK as u32, port, 0].map(u32::to_le_bytes).concat();
        match call.number() {
            SYS_bind => Ok(0),
            SYS_getsockname => write_buffer(caller, (b, c), &address(port)),
            SYS_sendto | SYS_write => {
                let Some(answer) = self.answer_netlink(&caller.memory.read(b, c)?, port) else {
                    return Err(self.decline("this netlink request", Errno::EOPNOTSUPP));
                };
                self.other_socket(id).unread = answer;
                self.notify(id);
                Ok(c)
            }
            SYS_recvfrom => {
                let answer = self.take_answer(id, d as i32)?;
                if e != 0 {
                    write_buffer(caller, (e, f), &address(0))?;
                }
                caller.copy_out(b, &answer[..answer.len().min(c as usize)])?;
                Ok(answer.len() as u64)
            }
            SYS_recvmsg => {
                let [name, _, parts, count] = caller.memory.words(b)?;
                let answer = self.take_answer(id, c as i32)?;
                if name != 0 {
                    write_buffer(caller, (name, b + 8), &address(0))?;
                }
                caller.memory.scatter(&caller.memory.parts(parts, count)?, &answer)?;
                // The length of the control data and the flags.
                caller.fill(b + 40, &[0, 0])?;
                Ok(answer.len() as u64)
            }
            _ => Err(self.decline("this netlink request", Errno::EOPNOTSUPP)),
        }
    }

    fn take_answer(&mut self, id: u64, flags: i32) -> Return<Vec<u8>> {
        let unread = &mut self.other_socket(id).unread;
        if unread.is_empty() {
            return Err(Errno::EAGAIN.into());
        }
        Ok(if flags & MSG_PEEK == 0 { std::mem::take(unread) } else { unread.clone() })
    }
}

fn is_option_call(number: i64) -> bool {
    matches!(number, SYS_setsockopt | SYS_getsockopt)
}
