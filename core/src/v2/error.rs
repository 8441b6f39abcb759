//! The errors of the v2 API, with etcd's codes, messages and HTTP statuses. Like [`crate::error::Error`] for
//! v3, they are part of the API.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

macro_rules! codes {
    ($($name:ident = $number:literal, $status:literal, $text:literal;)*) => {
        /// A v2 error code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[allow(missing_docs)]
        pub enum Code {
            $($name = $number,)*
        }

        impl Code {
            /// Returns the code's message.
            pub fn message(self) -> &'static str {
                match self {
                    $(Code::$name => $text,)*
                }
            }

            /// Returns the HTTP status of the response.
            pub fn status(self) -> u16 {
                match self {
                    $(Code::$name => $status,)*
                }
            }
        }
    };
}

codes! {
    KeyNotFound = 100, 404, "Key not found";
    CompareFailed = 101, 412, "Compare failed";
    NotFile = 102, 403, "Not a file";
    NotDirectory = 104, 400, "Not a directory";
    KeyExists = 105, 412, "Key already exists";
    RootReadOnly = 107, 400, "Root is read only";
    DirectoryNotEmpty = 108, 403, "Directory not empty";
    Unauthorized = 110, 401, "The request requires user authentication";
    PrevValueRequired = 201, 400, "PrevValue is Required in POST form";
    TtlNotNumber = 202, 400, "The given TTL in POST form is not a number";
    IndexNotNumber = 203, 400, "The given index in POST form is not a number";
    InvalidField = 209, 400, "Invalid field";
    InvalidForm = 210, 400, "Invalid POST form";
    RefreshValue = 211, 400, "Value provided on refresh";
    RefreshTtlRequired = 212, 400, "A TTL must be provided on refresh";
    RaftInternal = 300, 500, "Raft Internal Error";
    EventIndexCleared = 401, 400, "The event in requested index is outdated and cleared";
}

/// A failed request of the v2 API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Error {
    /// The error code.
    pub code: Code,
    /// The cause, usually a key. It need not be UTF-8, because keys and values need not be.
    pub cause: Bytes,
    /// The store's index; 0 if the request was rejected before it reached the store.
    pub index: u64,
}

impl V2Error {
    /// Creates the error for a request that did not reach the store.
    pub fn refusal(code: Code, cause: impl Into<Bytes>) -> Self {
        Self { code, cause: cause.into(), index: 0 }
    }
}
