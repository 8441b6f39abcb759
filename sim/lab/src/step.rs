//! The moments in the copies' conversation with the cluster, at which a fault can start.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

/// A kind of request, over gRPC or over the JSON gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[allow(missing_docs)]
pub enum Method {
    Get,
    Put,
    Delete,
    Txn,
    Compact,
    /// The creation of a watch.
    Watch,
    /// A watch's response with events. It has no request.
    Event,
    Grant,
    Keepalive,
    Revoke,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Resign,
}

/// The two ends of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Side {
    /// A copy has written the request, which has not left its machine yet.
    Before,
    /// A copy has read the response.
    After,
}

/// One moment of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Whether the moment belongs to a request or to a response.
    pub side: Side,
    /// The kind of the request.
    pub method: Method,
    /// The position among such requests or responses of all copies, from 1.
    pub number: u64,
}

/// Returns the name that a value has on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", name(&self.side), name(&self.method), self.number)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("\"{text}\" is neither before:REQUEST:NUMBER nor after:REQUEST:NUMBER");
        let [side, method, number] = text.split(':').collect::<Vec<_>>()[..] else { return Err(malformed()) };
        let side = Side::from_str(side, false).map_err(|_| malformed())?;
        let method = Method::from_str(method, false).map_err(|_| {
            let names: Vec<String> = Method::value_variants().iter().map(name).collect();
            format!("\"{method}\" is none of the requests {}", names.join(", "))
        })?;
        let number = number.parse().ok().filter(|number| *number > 0).ok_or_else(malformed)?;
        Ok(Self { side, method, number })
    }
}
