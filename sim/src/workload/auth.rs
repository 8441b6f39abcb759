//! Clients of a cluster with users: an administrator, who changes at random who may do what and whether that
//! counts, and users, who log in and go on, whatever becomes of their permissions.
//!
//! Passwords are not hashed here, and members believe a certificate. A token begins with the password that was
//! given for it, so that the model can tell whether that password still held.

use std::collections::VecDeque;

use cairn_core::api::{
    AuthOp, AuthRequest, AuthResponse, Permission, PermissionKind, PutRequest, RangeRequest, Request,
    RequestOp, ResponseBody, Secret, TxnRequest,
};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::{KeyRange, MemberId};

use super::script::{Record, Script, Told};
use super::{Draw, choose, lease, register, txn};
use crate::simulation::Cluster;

/// The users beside `root`. The first has no password.
pub const USERS: [&str; 3] = ["ann", "bob", "cat"];
const ROLES: [&str; 3] = ["r1", "r2", "r3"];
const ROOT: &str = "root";

/// Who a client says it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// The administrator, by certificate.
    #[default]
    Root,
    /// The member itself, which looks up what a password is compared with.
    Member,
    /// Nobody.
    Nobody,
    /// A user by certificate.
    Certificate(&'static str),
    /// A user by the token that the entry at this index made.
    Token(&'static str, u64),
}

/// The client with this number: the first is the administrator.
pub fn client(number: usize) -> Box<dyn Script> {
    match number.checked_sub(1) {
        None => Box::new(Administrator::new()),
        Some(at) => {
            Box::new(User { name: USERS[at % USERS.len()], login: Login::Out, last: None, refusals: 0 })
        }
    }
}

impl Cluster {
    /// Whom a member takes a client for: while it knows of no users, for nobody.
    pub(crate) fn caller(&self, id: MemberId, who: &Identity) -> Caller {
        let process = self.members.get(&id).and_then(|member| member.process.as_ref());
        let has_users = process.is_some_and(|process| process.users.0);
        match who {
            Identity::Member => Caller::Internal,
            _ if !has_users => Caller::Anonymous,
            Identity::Nobody => Caller::Anonymous,
            Identity::Root => Caller::user("root", u64::MAX),
            Identity::Certificate(name) => Caller::user(name, u64::MAX),
            Identity::Token(name, index) => Caller::user(name, self.model.auth.at(*index).revision),
        }
    }
}

fn change(op: AuthOp) -> Request {
    Request::Auth(AuthRequest::Change(op))
}

fn one<T: Copy>(draw: &mut Draw<'_>, from: &[T]) -> T {
    from[draw.rng.below(from.len() as u64) as usize]
}

/// See the module.
#[derive(Debug)]
struct Administrator {
    /// What comes next, before anything that is drawn.
    todo: VecDeque<AuthOp>,
    asked: Option<AuthOp>,
    granted: Vec<(&'static str, KeyRange)>,
}

impl Administrator {
    fn new() -> Self {
        let mut todo = VecDeque::from(root());
        todo.extend(ROLES.map(|name| AuthOp::RoleAdd { name: name.to_owned() }));
        for (at, name) in USERS.into_iter().enumerate() {
            // The password that nobody has to change first.
            let password = (at > 0).then(|| Secret(format!("first-{name}")));
            todo.push_back(AuthOp::UserAdd { name: name.to_owned(), password });
            todo.push_back(grant(name, ROLES[at]));
        }
        Self { todo, asked: None, granted: Vec::new() }
    }

    fn permission(&mut self, draw: &mut Draw<'_>) -> AuthOp {
        let role = one(draw, &ROLES);
        let (key, end) = draw.range();
        let range = KeyRange::new(key, end);
        self.granted.push((role, range.clone()));
        let kind = one(draw, &[PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite]);
        AuthOp::RoleGrantPermission { role: role.to_owned(), permission: Permission { kind, range } }
    }

    fn draw(&mut self, draw: &mut Draw<'_>) -> AuthOp {
        let (user, role) = (one(draw, &USERS), one(draw, &ROLES));
        let password = Secret(format!("p{}", draw.number));
        match choose(draw.rng, &[8, 6, 5, 3, 3, 2, 1, 1, 2, 4]) {
            0 => self.permission(draw),
            1 if !self.granted.is_empty() => {
                let at = draw.rng.below(self.granted.len() as u64) as usize;
                let (role, range) = self.granted.swap_remove(at);
                AuthOp::RoleRevokePermission { role: role.to_owned(), range }
            }
            2 => grant(user, if draw.rng.chance(1, 12) { ROOT } else { role }),
            3 => {
                let role = if draw.rng.chance(1, 3) { ROOT } else { role };
                AuthOp::UserRevokeRole { user: user.to_owned(), role: role.to_owned() }
            }
            4 => AuthOp::UserChangePassword { name: user.to_owned(), password },
            5 => {
                let password = (user != USERS[0]).then_some(password);
                self.todo.push_back(AuthOp::UserAdd { name: user.to_owned(), password });
                self.todo.push_back(grant(user, role));
                AuthOp::UserDelete { name: user.to_owned() }
            }
            6 => {
                self.todo.push_back(AuthOp::RoleAdd { name: role.to_owned() });
                self.todo.push_back(grant(user, role));
                AuthOp::RoleDelete { name: role.to_owned() }
            }
            7 => AuthOp::UserDelete { name: ROOT.to_owned() },
            8 => AuthOp::Disable,
            _ => AuthOp::Enable,
        }
    }
}

/// The user `root` with its role.
fn root() -> [AuthOp; 2] {
    [AuthOp::UserAdd { name: ROOT.to_owned(), password: None }, grant(ROOT, ROOT)]
}

fn grant(user: &str, role: &str) -> AuthOp {
    AuthOp::UserGrantRole { user: user.to_owned(), role: role.to_owned() }
}

impl Script for Administrator {
    fn next(&mut self, draw: &mut Draw<'_>) -> Request {
        self.asked = None;
        if self.todo.is_empty() && draw.rng.chance(1, 2) {
            return question(draw);
        }
        let op = self.todo.pop_front().unwrap_or_else(|| self.draw(draw));
        self.asked = Some(op.clone());
        change(op)
    }

    fn told(&mut self, told: Told<'_>, _record: &mut Record) {
        let (Some(asked), Some(Err(error))) = (self.asked.take(), told.answer) else { return };
        match (error, asked) {
            (Error::RootUserNotExist | Error::RootRoleNotExist, _) => self.todo.extend(root()),
            // Without these there would be nobody to watch.
            (Error::Timeout, op @ (AuthOp::UserAdd { .. } | AuthOp::RoleAdd { .. })) => {
                self.todo.push_front(op)
            }
            _ => {}
        }
    }
}

/// A question about users and roles.
fn question(draw: &mut Draw<'_>) -> Request {
    let (user, role) = (one(draw, &USERS).to_owned(), one(draw, &ROLES).to_owned());
    Request::Auth(match draw.rng.below(5) {
        0 => AuthRequest::Status,
        1 => AuthRequest::UserList,
        2 => AuthRequest::RoleList,
        3 => AuthRequest::UserGet { name: user },
        _ => AuthRequest::RoleGet { role },
    })
}

/// How far a user has come.
#[derive(Clone, Debug)]
enum Login {
    Out,
    /// The password was compared at that revision.
    Checked(Secret, u64),
    As(Identity),
}

/// See the module.
#[derive(Debug)]
struct User {
    name: &'static str,
    login: Login,
    /// The password of the last login and its revision: some clients are slow, or try it again.
    last: Option<(Secret, u64)>,
    refusals: u32,
}

impl User {
    fn ask(&self, draw: &mut Draw<'_>) -> Request {
        match choose(draw.rng, &[8, 3, 6, 3, 5, 4, 1, 1, 1]) {
            0 => register::put(draw),
            1 => register::delete(draw),
            2 => {
                let serializable = draw.rng.chance(1, 3);
                register::range(draw, serializable)
            }
            3 => txn::txn(draw),
            4 => nested(draw),
            5 => match lease::request(draw) {
                Request::LeaseTimeToLive { id, .. } => Request::LeaseTimeToLive { id, keys: true },
                Request::LeaseKeepAlive { id } if draw.rng.chance(1, 3) => Request::LeaseRevoke { id },
                request => request,
            },
            6 => question(draw),
            7 => Request::MemberList { linearizable: draw.rng.chance(1, 2) },
            // It would like to.
            _ => change(grant(self.name, ROOT)),
        }
    }
}

/// A transaction in another one.
fn nested(draw: &mut Draw<'_>) -> Request {
    let (key, value) = (draw.key(), draw.value());
    let op = if draw.rng.chance(1, 3) {
        RequestOp::Range(RangeRequest { key, ..RangeRequest::default() })
    } else {
        RequestOp::Put(PutRequest { key, value, prev_kv: draw.rng.chance(1, 3), ..PutRequest::default() })
    };
    let inner = TxnRequest { success: vec![op], ..TxnRequest::default() };
    Request::Txn(TxnRequest { success: vec![RequestOp::Txn(inner)], ..TxnRequest::default() })
}

impl Script for User {
    fn next(&mut self, draw: &mut Draw<'_>) -> Request {
        if draw.rng.chance(1, 25) {
            self.login = match &self.last {
                Some((password, revision)) if draw.rng.chance(1, 2) => {
                    Login::Checked(password.clone(), *revision)
                }
                _ => Login::Out,
            };
        }
        match &self.login {
            Login::Out => Request::Auth(AuthRequest::Credentials { user: self.name.to_owned() }),
            Login::Checked(password, checked) => {
                let (user, prefix) = (self.name.to_owned(), password.clone());
                change(AuthOp::IssueToken { user, prefix, checked: *checked })
            }
            Login::As(_) => self.ask(draw),
        }
    }

    fn identity(&self) -> Identity {
        match &self.login {
            Login::Out | Login::Checked(..) => Identity::Member,
            Login::As(identity) => identity.clone(),
        }
    }

    fn told(&mut self, told: Told<'_>, _record: &mut Record) {
        let Some(answer) = told.answer else { return };
        self.login = match (&self.login, answer) {
            (Login::Out, Ok(response)) => match &response.body {
                ResponseBody::Auth(AuthResponse::Credentials { hash: Some(hash), revision }) => {
                    self.last = Some((hash.clone(), *revision));
                    Login::Checked(hash.clone(), *revision)
                }
                _ => Login::As(Identity::Certificate(self.name)),
            },
            (Login::Out, Err(Error::AuthNotEnabled)) => Login::As(Identity::Nobody),
            (Login::Out, Err(_)) => Login::As(Identity::Certificate(self.name)),
            (Login::Checked(..), Ok(response)) => match &response.body {
                ResponseBody::Auth(AuthResponse::Token(token)) => {
                    let index = token.0.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
                    Login::As(Identity::Token(self.name, index.unwrap_or(0)))
                }
                _ => Login::Out,
            },
            (Login::Checked(..), Err(_)) => Login::Out,
            (Login::As(_), Err(Error::AuthOldRevision | Error::UserEmpty)) => {
                // Some clients are slow to understand.
                self.refusals += 1;
                if !self.refusals.is_multiple_of(3) {
                    return;
                }
                Login::Out
            }
            (Login::As(_), _) => return,
        };
    }
}
