//! The shared parts of the random comparisons with etcd: the differential test, the random histories before a
//! migration, the load on a shadow, and the scenario `odd-requests`.
//!
//! - [`generate`] builds a request for any of the [`methods`] as a [`Message`], which a [`Client`] sends.
//! - [`defects`] lists etcd's known defects, and recognises the requests that meet them.
//! - A [`State`] is what one member shows to clients.

mod client;
pub mod defects;
pub mod generate;
mod message;
pub mod methods;
mod state;

pub use self::client::{Client, Response};
pub use self::message::{Message, Value};
pub use self::state::{Part, State};
