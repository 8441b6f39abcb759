//! Checks that an application with etcd's Go client and all endpoints does not notice one sick member.

mod application;
pub(super) mod case;
pub(super) mod illness;
pub(super) mod run;
mod verdict;
