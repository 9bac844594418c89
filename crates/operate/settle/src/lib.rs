//! Asks the service about open records, and stores its answers. This is `idempotency settle`
//! without its arguments and its output.
//!
//! 1. `pass` finds the records that `rules` calls open, again and again. On Redis, the ring of open
//!    records names new ones sooner.
//! 2. `agenda` says which of them is next. Callers take turns.
//! 3. `query` is what the service gets, with the signature of `secret`. `client` sends it.
//! 4. `verdict` says whether the reply is a response to store. `ledger` stores it, fenced by the
//!    record that was asked about.
//!
//! **It only ever completes a record.** That the service knows nothing of a request proves nothing
//! while the request may still run. All state is in the store, so a restart, or a second instance,
//! only repeats status queries.

#![forbid(unsafe_code)]

mod agenda;
mod client;
mod endpoint;
mod ledger;
mod metrics;
mod pass;
mod query;
mod rules;
mod secret;
mod settler;
mod start_error;
mod verdict;
mod warnings;
mod worker;

pub use self::client::Client;
pub use self::endpoint::{Endpoint, OwnListener};
pub use self::metrics::{Census, Metrics, PROMETHEUS};
pub use self::rules::gaps;
pub use self::secret::{SECRET, Secret};
pub use self::settler::{Options, Settler};
pub use self::start_error::StartError;
pub use self::warnings::Warn;
