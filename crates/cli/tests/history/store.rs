//! What the history check in `mod.rs` needs to know of a store: how to reach it, and its faults.

use std::fmt::Debug;
use std::time::Duration;

use super::clients::Clients;
use super::proxies::Proxies;

/// How long both faults of a pair last together.
pub const OVERLAP: Duration = Duration::from_secs(3);

pub trait Store {
    type Fault: Copy + Debug + 'static;
    /// All faults, of which a long run tries each pair.
    const FAULTS: &[Self::Fault];
    /// How many instances of `run` share it: one or two.
    const INSTANCES: usize = 2;
    /// `store.redis.timeout` in front of store services.
    const TIMEOUT: &str = "250ms";

    /// The options of `run` and `serve-store` that name it.
    fn options(&self) -> Vec<String>;

    /// The variables that they need besides.
    fn environment(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Begins both faults, lets them last, and ends them.
    async fn strike(&mut self, pair: [Self::Fault; 2], proxies: &mut Proxies, clients: &Clients);
}
