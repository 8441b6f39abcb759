//! One generated request, with its caller and its target.

use std::fmt;

use cairn_core::rng::Rng;
use cairn_e2e::comparison::generate::{self, Facts, LONG_TTL, Style};
use cairn_e2e::comparison::{Message, methods};

/// The indexes of the two members.
pub(super) const ETCD: usize = 0;
pub(super) const CAIRN: usize = 1;
pub(super) const MEMBER_NAMES: [&str; 2] = ["etcd", "Cairn"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    User(&'static str),
    InvalidToken,
    Nobody,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) method: &'static str,
    pub(super) message: Message,
    pub(super) caller: Caller,
    pub(super) target: usize,
}

impl Request {
    pub(super) fn generate(facts: &Facts, has_auth: bool, rng: &mut Rng) -> Self {
        let number = facts.number;
        // A change of users or roles fails the requests that race with it, so most such changes come in bursts.
        let is_burst = number % 100 >= 80;
        let mut method = methods::choose(&methods::WRITING, rng);
        while needs_root(method) != is_burst && !rng.chance(1, 30) {
            method = methods::choose(&methods::WRITING, rng);
        }
        let style = if rng.chance(1, 2) { Style::Odd } else { Style::Unusual };
        let message = generate::request(method, style, facts, rng);
        let caller = match rng.below(30) {
            0 => Caller::InvalidToken,
            1 => Caller::Nobody,
            _ if !has_auth => Caller::Nobody,
            2 => Caller::User("eve"),
            3 => Caller::User("ann"),
            4..=7 if !needs_root(method) => Caller::User("ann"),
            8..=12 if !needs_root(method) => Caller::User("bob"),
            _ => Caller::User("root"),
        };
        Self { number, method, message, caller, target: if rng.chance(2, 3) { ETCD } else { CAIRN } }
    }

    /// Returns how the request would break the scenario's cluster.
    pub(super) fn harm(&self, facts: &Facts, no_auth: bool) -> Option<&'static str> {
        let (message, (cairn, cairn_url)) = (&self.message, &facts.voters[CAIRN]);
        let (id, urls) = (message.int("ID"), message.strings("peerURLs"));
        let (is_voter, is_refused) = (facts.voters.iter().any(|it| it.0 == id), facts.has_etcd_url(message));
        let keeps_url =
            id == *cairn && matches!(urls[..], [url] if url.eq_ignore_ascii_case(cairn_url.as_bytes()));
        Some(match self.method {
            "AuthEnable" if no_auth => "enables authentication despite --no-auth",
            "Downgrade" if message.variant("action") == 1 => "starts a downgrade",
            "MemberAdd" if message.int("isLearner") == 0 && !urls.is_empty() && !is_refused => "adds a voter",
            "MemberRemove" if is_voter => "removes a voter",
            "MemberUpdate" if is_voter && !is_refused && !keeps_url => "makes a voter unreachable",
            _ => return None,
        })
    }

    /// Returns whether a success would end the phase, lock root out, or leave a lease that expires. Such a request
    /// runs alone, and its effect is compared and then undone.
    pub(super) fn disturbs(&self, has_alarm: bool) -> bool {
        let message = &self.message;
        match self.method {
            "AuthEnable" | "AuthDisable" => true,
            "Alarm" => !has_alarm && message.variant("action") == 1,
            "UserChangePassword" | "UserDelete" | "UserRevokeRole" => message.bytes("name") == b"root",
            "RoleDelete" => message.bytes("role") == b"root",
            "LeaseGrant" => message.int("TTL") < LONG_TTL,
            "Lock" | "Campaign" => message.int("lease") == 0,
            _ => false,
        }
    }

    /// Returns whether the request changes members. Raft drops such a change while another is pending.
    pub(super) fn changes_members(&self) -> bool {
        self.method.starts_with("Member")
    }

    /// Returns whether a successful response reports a change.
    pub(super) fn has_changed(&self, response: &Message) -> bool {
        match self.method {
            "Txn" | "DeleteRange" => {
                response.contains(&|it| it.descriptor.name() == "PutResponse" || it.int("deleted") > 0)
            }
            "Alarm" => self.message.variant("action") != 0 && !response.messages("alarms").is_empty(),
            "AuthEnable" | "AuthDisable" | "AuthStatus" | "Authenticate" | "UserGet" | "UserList"
            | "RoleGet" | "RoleList" | "Downgrade" | "Unlock" | "Resign" => false,
            _ => true,
        }
    }
}

fn needs_root(method: &str) -> bool {
    method.starts_with("User") || method.starts_with("Role")
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let caller = match self.caller {
            Caller::User(name) => name,
            Caller::InvalidToken => "an invalid token",
            Caller::Nobody => "nobody",
        };
        let Self { number, method, message, .. } = self;
        write!(f, "request {number} from {caller} to {}: {method} {message}", MEMBER_NAMES[self.target])
    }
}
