//! The clients of a cluster with authentication. An administrator changes users, roles and permissions at
//! random, and enables and disables authentication. Users log in and keep sending requests, whatever their
//! permissions are.
//!
//! Passwords are not hashed, and members trust every certificate. A token starts with the password that was
//! used to get it, so that the model can check that the password was still valid.

use std::collections::VecDeque;

use cairn_core::api::{
    AuthOp, AuthRequest, AuthResponse, Permission, PermissionKind, Request, RequestOp, ResponseBody, Secret,
    TxnRequest,
};
use cairn_core::error::Error;
use cairn_core::types::{Index, KeyRange};

use super::identity::{Identity, ROOT};
use super::lock::Lock;
use super::script::{Completion, Script, ScriptHistory};
use super::{Generator, lease, register, txn};
use crate::random::{choose, pick};

/// The users other than `root`. The first user has no password.
pub const USERS: [&str; 3] = ["ann", "bob", "cat"];
const ROLES: [&str; 3] = ["r1", "r2", "r3"];

/// Returns the script of a client. Client 0 is the administrator, who opens the lock to all roles if there are
/// contenders.
pub fn client(number: usize, has_contenders: bool) -> Box<dyn Script> {
    match number.checked_sub(1) {
        None => Box::new(Administrator::new(has_contenders)),
        Some(at) => Box::new(User::new(USERS[at % USERS.len()], None)),
    }
}

/// Returns the script of a user who competes for the lock. Like a call of the lock service, it takes all steps with
/// the identity from its start.
pub fn contender(name: &'static str) -> Box<dyn Script> {
    Box::new(User::new(name, Some(Lock::default())))
}

fn change(op: AuthOp) -> Request {
    Request::Auth(AuthRequest::Change(op))
}

/// Creates the users and roles, and then changes them at random.
#[derive(Debug)]
struct Administrator {
    /// Changes to send before the next random change.
    queued: VecDeque<AuthOp>,
    pending: Option<AuthOp>,
    granted: Vec<(&'static str, KeyRange)>,
    has_contenders: bool,
}

impl Administrator {
    fn new(has_contenders: bool) -> Self {
        let mut queued = VecDeque::from(root());
        queued.extend(ROLES.map(|name| AuthOp::RoleAdd { name: name.to_owned() }));
        for (at, name) in USERS.into_iter().enumerate() {
            // The initial password.
            let password = (at > 0).then(|| Secret(format!("first-{name}")));
            queued.push_back(AuthOp::UserAdd { name: name.to_owned(), password });
            queued.push_back(grant(name, ROLES[at]));
        }
        Self { queued, pending: None, granted: Vec::new(), has_contenders }
    }

    fn permission(&mut self, generator: &mut Generator<'_>) -> AuthOp {
        let role = pick(generator.rng, &ROLES);
        // A narrow permission rarely decides a random request.
        let (key, end) =
            if generator.rng.chance(1, 3) { ("k".into(), "l".into()) } else { generator.range() };
        let range = KeyRange::new(key, end);
        self.granted.push((role, range.clone()));
        let kind =
            pick(generator.rng, &[PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite]);
        AuthOp::RoleGrantPermission { role: role.to_owned(), permission: Permission { kind, range } }
    }

    fn random_change(&mut self, generator: &mut Generator<'_>) -> AuthOp {
        let (user, role) = (pick(generator.rng, &USERS), pick(generator.rng, &ROLES));
        let password = Secret(format!("p{}", generator.number));
        match choose(generator.rng, &[8, 6, 5, 3, 3, 2, 1, 1, 2, 4]) {
            0 => self.permission(generator),
            1 if !self.granted.is_empty() => {
                let at = generator.rng.below(self.granted.len() as u64) as usize;
                let (role, range) = self.granted.swap_remove(at);
                AuthOp::RoleRevokePermission { role: role.to_owned(), range }
            }
            2 => grant(user, if generator.rng.chance(1, 12) { ROOT } else { role }),
            3 => {
                let role = if generator.rng.chance(1, 3) { ROOT } else { role };
                AuthOp::UserRevokeRole { user: user.to_owned(), role: role.to_owned() }
            }
            4 => AuthOp::UserChangePassword { name: user.to_owned(), password },
            5 => {
                let password = (user != USERS[0]).then_some(password);
                self.queued.push_back(AuthOp::UserAdd { name: user.to_owned(), password });
                self.queued.push_back(grant(user, role));
                AuthOp::UserDelete { name: user.to_owned() }
            }
            6 => {
                self.queued.push_back(AuthOp::RoleAdd { name: role.to_owned() });
                self.queued.push_back(grant(user, role));
                AuthOp::RoleDelete { name: role.to_owned() }
            }
            7 => AuthOp::UserDelete { name: ROOT.to_owned() },
            8 => AuthOp::Disable,
            _ => AuthOp::Enable,
        }
    }
}

/// Returns the changes that create the user `root` and grant it the role `root`.
fn root() -> [AuthOp; 2] {
    [AuthOp::UserAdd { name: ROOT.to_owned(), password: None }, grant(ROOT, ROOT)]
}

fn grant(user: &str, role: &str) -> AuthOp {
    AuthOp::UserGrantRole { user: user.to_owned(), role: role.to_owned() }
}

impl Script for Administrator {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        self.pending = None;
        if self.queued.is_empty() && generator.rng.chance(1, 2) {
            return auth_read(generator);
        }
        let op = self.queued.pop_front().unwrap_or_else(|| self.random_change(generator));
        if let (AuthOp::RoleAdd { name }, true) = (&op, self.has_contenders) {
            let range = KeyRange::new("lock".into(), "lock0".into());
            let permission = Permission { kind: PermissionKind::ReadWrite, range };
            self.queued.push_front(AuthOp::RoleGrantPermission { role: name.clone(), permission });
        }
        self.pending = Some(op.clone());
        change(op)
    }

    fn complete(&mut self, completion: Completion<'_>, _history: &mut ScriptHistory) {
        let (Some(pending), Some(Err(error))) = (self.pending.take(), completion.reply) else { return };
        match (error, pending) {
            (Error::RootUserNotExist | Error::RootRoleNotExist, _) => self.queued.extend(root()),
            // The workload depends on the users and roles, so their creation is retried.
            (Error::Timeout, op @ (AuthOp::UserAdd { .. } | AuthOp::RoleAdd { .. })) => {
                self.queued.push_front(op)
            }
            _ => {}
        }
    }
}

/// Returns a random read of users and roles.
fn auth_read(generator: &mut Generator<'_>) -> Request {
    let (user, role) = (pick(generator.rng, &USERS).to_owned(), pick(generator.rng, &ROLES).to_owned());
    Request::Auth(match generator.rng.below(5) {
        0 => AuthRequest::Status,
        1 => AuthRequest::UserList,
        2 => AuthRequest::RoleList,
        3 => AuthRequest::UserGet { name: user },
        _ => AuthRequest::RoleGet { role },
    })
}

/// The state of a user's login.
#[derive(Clone, Debug)]
enum Login {
    Out,
    /// The password was verified at this auth revision.
    Checked(Secret, u64),
    As(Identity),
}

/// Logs in, and then sends random requests or competes for the lock.
#[derive(Debug)]
struct User {
    name: &'static str,
    login: Login,
    /// The password and auth revision of the last login. Reusing them simulates a slow or retrying client.
    last: Option<(Secret, u64)>,
    denials: u32,
    lock: Option<Lock>,
}

impl User {
    fn new(name: &'static str, lock: Option<Lock>) -> Self {
        Self { name, login: Login::Out, last: None, denials: 0, lock }
    }

    fn request(&mut self, generator: &mut Generator<'_>) -> Request {
        if let Some(lock) = &mut self.lock {
            return lock.next(generator);
        }
        match choose(generator.rng, &[8, 3, 6, 8, 4, 1, 1, 1]) {
            0 => Request::Put(register::put(generator)),
            1 => Request::DeleteRange(register::delete(generator)),
            2 => {
                let serializable = generator.rng.chance(1, 3);
                Request::Range(register::range(generator, serializable))
            }
            3 => Request::Txn(transaction(generator)),
            4 => match lease::request(generator) {
                Request::LeaseKeepAlive { id } if generator.rng.chance(1, 3) => Request::LeaseRevoke { id },
                request => request,
            },
            5 => auth_read(generator),
            6 => Request::MemberList { linearizable: generator.rng.chance(1, 2) },
            // The user tries to escalate its privileges.
            _ => change(grant(self.name, ROOT)),
        }
    }
}

/// Returns a transaction. Many have one nested operation, so that the permission for that operation decides alone.
fn transaction(generator: &mut Generator<'_>) -> TxnRequest {
    let op = match generator.rng.below(8) {
        0 | 1 => RequestOp::Range(register::range(generator, false)),
        2..5 => RequestOp::Put(register::put(generator)),
        _ => return txn::txn(generator),
    };
    let inner = TxnRequest { success: vec![op], ..TxnRequest::default() };
    TxnRequest { success: vec![RequestOp::Txn(inner)], ..TxnRequest::default() }
}

impl Script for User {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        if self.lock.is_none() && generator.rng.chance(1, 25) {
            self.login = match &self.last {
                Some((password, revision)) if generator.rng.chance(1, 2) => {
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
            Login::As(_) => self.request(generator),
        }
    }

    fn identity(&self) -> Identity {
        match &self.login {
            Login::Out | Login::Checked(..) => Identity::Member,
            Login::As(identity) => identity.clone(),
        }
    }

    fn complete(&mut self, completion: Completion<'_>, history: &mut ScriptHistory) {
        if let (Some(lock), Login::As(_)) = (&mut self.lock, &self.login) {
            lock.complete(completion, history);
        }
        let Some(reply) = completion.reply else { return };
        self.login = match (&self.login, reply) {
            (Login::Out, Ok(response)) => match &response.body {
                ResponseBody::Auth(AuthResponse::Credentials { hash: Some(hash), revision }) => {
                    self.last = Some((hash.clone(), *revision));
                    Login::Checked(hash.clone(), *revision)
                }
                _ => Login::As(Identity::Certificate(self.name)),
            },
            (Login::Out, Err(Error::AuthNotEnabled)) => Login::As(Identity::Anonymous),
            (Login::Out, Err(_)) => Login::As(Identity::Certificate(self.name)),
            (Login::Checked(..), Ok(response)) => match &response.body {
                ResponseBody::Auth(AuthResponse::Token(token)) => {
                    let index = token.0.rsplit_once('.').and_then(|(_, index)| index.parse().ok());
                    Login::As(Identity::Token(self.name, index.map_or(Index::ZERO, Index)))
                }
                _ => Login::Out,
            },
            (Login::Checked(..), Err(_)) => Login::Out,
            (Login::As(_), Err(Error::AuthOldRevision | Error::UserEmpty)) => {
                // The client keeps using invalid credentials for a few requests.
                self.denials += 1;
                if !self.denials.is_multiple_of(3) {
                    return;
                }
                Login::Out
            }
            (Login::As(_), _) => return,
        };
    }
}
