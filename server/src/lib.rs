//! The Cairn server: the process around the sans-IO node of [`cairn_core`].
//!
//! [`cli::main`] is the entry point. It loads a [`config::Config`] and then runs either a member or one
//! of the proxies in `proxy`. A member starts in these steps, which `lifecycle` performs in order:
//!
//! 1. `ports` binds the listeners, and `security` loads the certificates.
//! 2. `discovery` finds the peers if the member is new.
//! 3. `startup` opens or creates the WAL and the database, using [`cairn_datadir`].
//! 4. `member::Member` starts the node and its workers, and connects them to the services of [`cairn_net`].
//! 5. `readiness` opens the client ports, as a rule once the member has caught up with a leader.
//!
//! The `driver` module runs the node. Client calls, peer messages and I/O completions arrive in its `Inbox`.
//! Its `Driver` feeds them to the node, and dispatches the node's outputs to the WAL thread, the storage
//! thread, the read pool and the peer transport.
//!
//! Background tasks run beside the node: the continuous archive (`archive`),
//! scheduled backups (`backup`), hash comparisons (`corruption`),
//! the scrub (`damage`), learner promotion (`promote`), the reset of a lost password (`root_password`),
//! comparisons with etcd (`shadow`) and the DNS server (`dns`). Operators observe the member through `log`,
//! `metrics`, `audit`, `profile` and the status page in `ui`. [`version`] holds the version numbers and the
//! commit.

mod archive;
mod audit;
mod backup;
mod call_log;
mod census;
pub mod cli;
pub mod config;
mod corruption;
mod damage;
mod debug_vars;
mod discovery;
mod dns;
mod driver;
mod events;
mod former_directory;
mod guards;
mod lifecycle;
mod log;
mod member;
mod metrics;
mod pid1;
mod ports;
mod profile;
mod promote;
mod proxy;
mod readiness;
mod root_password;
mod scans;
mod sd_notify;
mod security;
mod settings_log;
mod shadow;
mod signals;
mod startup;
mod top;
mod ui;
pub mod version;
mod views;
