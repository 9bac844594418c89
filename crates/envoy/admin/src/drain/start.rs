//! Asks how far a starting Envoy has come.

use super::call::Call;
use crate::address::Address;
use crate::client::{Admin, CallError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The admin interface has no listener yet, so Envoy has served no request.
    NotListening,
    /// Envoy is too busy to answer, as while it compiles the filter.
    Busy,
    /// Envoy waits for something, such as the hosts of a cluster.
    Initializing,
    /// Envoy says so, or refuses each question.
    Done,
}

impl Start {
    pub fn read(address: &Address) -> Self {
        let Ok(admin) = Admin::at(address) else {
            return Self::Done;
        };

        match admin.try_call(Call::ServerInfo.method(), Call::ServerInfo.path()) {
            Ok(text) if is_initializing(&text) => Self::Initializing,
            Err(CallError::Status(_)) if has_no_workers(&admin) => Self::Initializing,
            Ok(_) | Err(CallError::Status(_)) => Self::Done,
            Err(CallError::TimedOut(_) | CallError::Broken(_)) => Self::Busy,
            Err(CallError::NotConnected(_)) => Self::NotListening,
        }
    }
}

/// For an admin interface whose `allow_paths` lack `/server_info`.
fn has_no_workers(admin: &Admin) -> bool {
    const STARTED: &str = "listener_manager.workers_started";

    admin.stats(STARTED).and_then(|stats| stats.get(STARTED)) == Some(0)
}

fn is_initializing(server_info: &str) -> bool {
    let info: serde_json::Value = serde_json::from_str(server_info).unwrap_or_default();
    let state = info.get("state").and_then(serde_json::Value::as_str);

    matches!(state, Some("PRE_INITIALIZING" | "INITIALIZING"))
}
