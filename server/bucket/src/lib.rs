//! An archive's objects in S3-compatible storage or in a directory, for the server and for `cairnctl`.
//!
//! [`Store`] implements [`cairn_archive::Bucket`] with `object_store`. `location` parses the URL, `credentials` reads
//! the source that the operator has named, and `http` sends the requests through Cairn's dialer. `seal` compresses and
//! encrypts each object.
//!
//! **Invariant:** opening a store contacts neither the bucket nor the directory.

mod credentials;
mod http;
mod location;
mod seal;
mod store;

pub use credentials::CredentialSource;
pub use location::Location;
pub use store::{Store, StoreOptions, random};
