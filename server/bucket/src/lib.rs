//! An archive's objects in S3-compatible storage or in a directory, for the server and for `cairnctl`.
//!
//! [`Store`] implements [`cairn_archive::Bucket`] on top of `directory` or `s3`. `location` parses the URL, `credentials`
//! reads the source that the operator has named, and `seal` compresses and encrypts each object.
//!
//! **Invariant:** opening a store contacts neither the bucket nor the directory.

mod credentials;
mod directory;
mod location;
mod s3;
mod seal;
mod store;
mod text;

pub use credentials::CredentialSource;
pub use location::{Location, S3Location};
pub use store::{CheckError, Store, StoreOptions, random};
