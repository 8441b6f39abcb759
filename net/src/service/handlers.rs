//! The handler of each method, and the decoding of its requests.

use bytes::Bytes;
use cairn_client::method::Method;
use cairn_client::nesting;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use prost::{Message, Name};
use tonic::Status;

use super::{
    Incoming, Member, auth, cluster, compression, election, health, kv, lease, lock, maintenance, migration,
    prefixes, watch,
};
use crate::respond::Responses;

/// The encoded requests of a call. The method's kind selects the variant.
pub(crate) enum Requests {
    One(Bytes),
    Many(Incoming<Bytes>),
}

type Started = Result<BoxFuture<'static, Result<Responses, Status>>, Status>;

/// Returns the work of a call.
///
/// # Errors
/// The call's only request cannot be decoded.
pub(crate) fn start(method: Method, member: Member, requests: Requests) -> Started {
    let call = Call { member, requests };
    match method {
        Method::Range => call.one(kv::range),
        Method::RangeStream => call.one(kv::range_stream),
        Method::Put => call.one(kv::put),
        Method::DeleteRange => call.one(kv::delete_range),
        Method::Txn => call.one(kv::txn),
        Method::Compact => call.one(kv::compact),
        Method::Watch => call.many(watch::watch),
        Method::LeaseGrant => call.one(lease::lease_grant),
        Method::LeaseRevoke => call.one(lease::lease_revoke),
        Method::LeaseKeepAlive => call.many(lease::lease_keep_alive),
        Method::LeaseTimeToLive => call.one(lease::lease_time_to_live),
        Method::LeaseLeases => call.one(lease::lease_leases),
        Method::MemberAdd => call.one(cluster::member_add),
        Method::MemberRemove => call.one(cluster::member_remove),
        Method::MemberUpdate => call.one(cluster::member_update),
        Method::MemberList => call.one(cluster::member_list),
        Method::MemberPromote => call.one(cluster::member_promote),
        Method::Alarm => call.one(maintenance::alarm),
        Method::Status => call.one(maintenance::status),
        Method::Defragment => call.one(maintenance::defragment),
        Method::Hash => call.one(maintenance::hash),
        Method::HashKv => call.one(maintenance::hash_kv),
        Method::Snapshot => call.one(maintenance::snapshot),
        Method::MoveLeader => call.one(maintenance::move_leader),
        Method::Downgrade => call.one(maintenance::downgrade),
        Method::AuthEnable => call.one(auth::auth_enable),
        Method::AuthDisable => call.one(auth::auth_disable),
        Method::AuthStatus => call.one(auth::auth_status),
        Method::Authenticate => call.one(auth::authenticate),
        Method::UserAdd => call.one(auth::user_add),
        Method::UserGet => call.one(auth::user_get),
        Method::UserList => call.one(auth::user_list),
        Method::UserDelete => call.one(auth::user_delete),
        Method::UserChangePassword => call.one(auth::user_change_password),
        Method::UserGrantRole => call.one(auth::user_grant_role),
        Method::UserRevokeRole => call.one(auth::user_revoke_role),
        Method::RoleAdd => call.one(auth::role_add),
        Method::RoleGet => call.one(auth::role_get),
        Method::RoleList => call.one(auth::role_list),
        Method::RoleDelete => call.one(auth::role_delete),
        Method::RoleGrantPermission => call.one(auth::role_grant_permission),
        Method::RoleRevokePermission => call.one(auth::role_revoke_permission),
        Method::Lock => call.one(lock::lock),
        Method::Unlock => call.one(lock::unlock),
        Method::Campaign => call.one(election::campaign),
        Method::Proclaim => call.one(election::proclaim),
        Method::Leader => call.one(election::leader),
        Method::Observe => call.one(election::observe),
        Method::Resign => call.one(election::resign),
        Method::MigrationStatus => call.one(migration::status),
        Method::MigrationApply => call.one(migration::apply),
        Method::FinishConversion => call.one(migration::finish_conversion),
        Method::PrefixList => call.one(prefixes::list),
        Method::PrefixLimit => call.one(prefixes::limit),
        Method::PrefixUnlimit => call.one(prefixes::unlimit),
        Method::PrefixHold => call.one(prefixes::hold),
        Method::PrefixWrite => call.one(prefixes::write),
        Method::PrefixRelease => call.one(prefixes::release),
        Method::CompressionStatus => call.one(compression::status),
        Method::CompressionEnable => call.one(compression::enable),
        Method::HealthCheck => call.one(health::check),
        Method::HealthList => call.one(health::list),
        Method::HealthWatch => call.one(health::watch),
    }
}

struct Call {
    member: Member,
    requests: Requests,
}

impl Call {
    /// Starts the handler of a method with one request. Inlining all handlers would give [`start`] a huge stack frame.
    #[inline(never)]
    fn one<Q: Name + Default, A: Answer, F>(self, handler: impl FnOnce(Member, Q) -> F) -> Started
    where
        F: Future<Output = Result<A, Status>> + Send + 'static,
    {
        let Requests::One(request) = self.requests else {
            panic!("the method's row gives it a stream of requests")
        };
        let request = nesting::decode(request).map_err(|error| match error {
            nesting::Undecodable::TxnTooDeep => {
                crate::convert::caused_by(error.into(), cairn_core::error::Error::TooManyOps)
            }
            error => error.into(),
        })?;
        Ok(handler(self.member, request).map(|answer| answer?.encode()).boxed())
    }

    /// Starts the handler of a method with a stream of requests.
    #[inline(never)]
    fn many<Q: Name + Default, F>(self, handler: impl FnOnce(Member, Incoming<Q>) -> F) -> Started
    where
        F: Future<Output = Result<Responses, Status>> + Send + 'static,
    {
        let Requests::Many(requests) = self.requests else { panic!("the method's row gives it one request") };
        // A watcher keeps its keys, which must not keep the connection's buffer.
        let requests = requests.map(|request| Ok(nesting::decode(Bytes::copy_from_slice(&request?))?));
        Ok(handler(self.member, requests.boxed()).boxed())
    }
}

/// What a handler returns: its response, or else [`Responses`] if they are a stream or claim memory.
trait Answer {
    fn encode(self) -> Result<Responses, Status>;
}

impl<M: Message> Answer for M {
    fn encode(self) -> Result<Responses, Status> {
        Responses::of_message(&self)
    }
}

impl Answer for Responses {
    fn encode(self) -> Result<Responses, Status> {
        Ok(self)
    }
}
