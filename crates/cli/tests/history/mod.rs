//! Clients retry their keys through two proxies while faults of the store and the proxies come in
//! pairs. No fault makes the store lose an acknowledged write. Afterwards an audit reads all
//! attempts and executions, and reports each broken guarantee, such as an unjustified second run.
//!
//! This file has the check and its tests on Redis. Without variables, a few fixed pairs run.
//! `HISTORY_MINUTES` goes through all pairs for that long, in the order of `HISTORY_SEED`.

mod clients;
mod postgres;
mod proxies;
mod redis;
mod sqlite;
mod store;

use std::time::{Duration, Instant};

use testkit::provided::variable;
use testkit::storm::audit::audit;
use testkit::{FakeService, Rng};

use self::clients::Clients;
use self::proxies::{Proxies, Way};
use self::redis::Fault::{Crash, Failover, Full, Kill, Password, ReadOnly, Reload, Stall, Stop};
use self::redis::Servers;
use self::store::Store;

/// New keys must be served again this soon after a pair of faults has ended.
const RECOVERY: Duration = Duration::from_secs(10);

/// Each pair of two different faults, shuffled by the seed.
fn all_pairs<F: Copy>(faults: &[F], seed: u64) -> Vec<[F; 2]> {
    let after = |at: usize| {
        faults[at + 1..]
            .iter()
            .map(move |second| [faults[at], *second])
    };
    let mut pairs: Vec<_> = (0..faults.len()).flat_map(after).collect();

    let mut rng = Rng::new(seed);
    pairs.sort_by_cached_key(|_| rng.next());
    pairs
}

/// Applies one pair of faults after the other under load, and audits the history. `way` says
/// whether the proxies are instances of `run`, or Envoys with store services. Without
/// `HISTORY_MINUTES`, only `fixed_pairs` run.
async fn check<S: Store>(mut store: S, way: Way, fixed_pairs: &[[S::Fault; 2]]) {
    let service = FakeService::start().await;
    let mut proxies = Proxies::start(way, &service, &store).await;
    let clients = Clients::new(&service, proxies.addrs());

    let minutes = variable("HISTORY_MINUTES");
    let seed = variable("HISTORY_SEED").unwrap_or_else(|| std::process::id().into());
    let pairs = if minutes.is_some() {
        all_pairs(S::FAULTS, seed)
    } else {
        fixed_pairs.to_vec()
    };

    let began = Instant::now();
    let faults = async {
        clients.wait_served().await;
        for (round, pair) in pairs.iter().cycle().enumerate() {
            let is_over = match minutes {
                Some(minutes) => began.elapsed().as_secs() >= minutes * 60,
                None => round == pairs.len(),
            };
            if is_over {
                break;
            }

            println!("{pair:?} begins at {} ms", clients.ledger.clock.now());
            store.strike(*pair, &mut proxies, &clients).await;
            let ended = Instant::now();
            let recovery = clients.wait_served().await;

            // The next pair begins only when all waiting clients have an answer. Otherwise the
            // pairs would merge into one long outage.
            clients.wait_answered(ended).await;
            println!(
                "{way:?}, seed {seed}, round {round}: {pair:?}; new keys ran after {recovery:.1?}, all were answered after {:.1?}",
                ended.elapsed()
            );
            assert!(recovery < RECOVERY, "{pair:?}: {recovery:?}");
        }
    };
    let history = clients.send_during(faults).await;

    let verdict = audit(&history);
    let keys = history.keys.len();
    println!("{way:?}: {keys} keys, second runs: {:?}", verdict.licences);
    assert!(keys > 0);
    assert!(verdict.findings.is_empty(), "{}", verdict.report());
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn through_two_instances_of_run() {
        check(
            Servers::start().await,
            Way::Run,
            &[
                [Failover, Reload],
                [Full, Stop],
                [ReadOnly, Kill],
                [Password, Stall],
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn through_two_store_services() {
        check(
            Servers::start().await,
            Way::Service,
            &[
                [Failover, Kill],
                [Password, Crash],
                [Full, Reload],
                [Stall, Stop],
            ],
        )
        .await;
    }
}
