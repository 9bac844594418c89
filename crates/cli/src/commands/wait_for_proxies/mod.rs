//! `idempotency wait-for-proxies`: the first step of the chart's `helm test`.
//!
//! Only the chart of the same version calls it, so it is hidden, and its messages name that chart's
//! values.

mod statistics;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Client;
use tokio::time::{sleep, timeout};

use self::statistics::Backstop;
use crate::exit::{Exit, Failure};
use crate::output::Output;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// musl's resolver returns at most 48 addresses, and drops the rest without an error.
const MAX_PROXIES: usize = 47;

/// Wait until every proxy has the filter on all its connections. Internal to the Helm chart.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Where the proxies serve /stats/prometheus. Each address that a host name resolves to counts
    /// as one proxy.
    #[arg(value_name = "HOST:PORT", required = true)]
    hosts: Vec<String>,
    /// How long to wait before giving up.
    #[arg(long, value_name = "DURATION", value_parser = idempotency_settings::parse_duration_or_zero)]
    timeout: Duration,
    /// The time between two polls.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = idempotency_settings::parse_duration_or_zero)]
    interval: Duration,
    /// A listener that must have the backstop, and the backstop's name in the statistics.
    #[arg(long = "backstop", value_name = "LISTENER=NAME")]
    backstops: Vec<Backstop>,
}

/// What one poll has seen.
#[derive(Debug, Default, PartialEq)]
struct Poll {
    ready: BTreeSet<SocketAddr>,
    /// Why to go on waiting, by a proxy's address or by the name that didn't resolve.
    pending: BTreeMap<String, String>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let cannot_start = |error| Failure::usage(format!("the HTTP client can't start: {error}"));
    let client = statistics::client().map_err(cannot_start)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| cannot_start(error.to_string()))?;

    let mut last = Poll::default();
    let waited =
        runtime.block_on(async { timeout(args.timeout, wait(args, &client, &mut last)).await });
    // A name lookup that has timed out may still be running.
    runtime.shutdown_background();

    if waited.is_err() {
        return Err(Failure::findings(describe_timeout(args.timeout, &last)));
    }

    for proxy in &last.ready {
        output.print_error(&format!("{proxy} has the filter on all its connections"));
    }
    Ok(Exit::Ok)
}

/// Polls until the same proxies are all ready twice in a row, and keeps the latest poll in `last`.
///
/// One poll could fall between two steps of an update, or see only some pods of a new Service.
async fn wait(args: &Args, client: &Client, last: &mut Poll) {
    loop {
        let current = poll(client, args).await;
        if current.pending.is_empty() && current == *last {
            return;
        }

        *last = current;
        sleep(args.interval).await;
    }
}

async fn poll(client: &Client, args: &Args) -> Poll {
    let mut poll = Poll::default();

    let mut checks = Vec::new();
    for host in &args.hosts {
        match resolve(host).await {
            Ok(proxies) => {
                for proxy in proxies {
                    let check = statistics::check(client.clone(), proxy, args.backstops.clone());
                    checks.push((proxy, tokio::spawn(check)));
                }
            }
            Err(reason) => {
                poll.pending.insert(host.clone(), reason);
            }
        }
    }

    for (proxy, check) in checks {
        match check.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => {
                poll.ready.insert(proxy);
            }
            Err(reason) => {
                poll.pending.insert(proxy.to_string(), reason);
            }
        }
    }

    poll
}

/// Returns all addresses of `host`, of which there is at least one.
async fn resolve(host: &str) -> Result<BTreeSet<SocketAddr>, String> {
    let not_found = |cause: &str| {
        format!(
            "no proxy was found ({cause}). Check `selector` or `gateway`, the proxies' namespace, \
             and `clusterDomain`"
        )
    };
    let proxies: BTreeSet<_> = match timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(host)).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(error)) => return Err(not_found(&error.to_string())),
        Err(_) => return Err(not_found("DNS doesn't answer")),
    };

    if proxies.is_empty() {
        return Err(not_found("the name has no address"));
    }
    if proxies.len() > MAX_PROXIES {
        return Err(format!(
            "there are more than {MAX_PROXIES} proxies, so DNS may not show them all"
        ));
    }
    Ok(proxies)
}

fn describe_timeout(timeout: Duration, last: &Poll) -> String {
    let mut lines = vec![format!(
        "after {}, requests may still bypass the filter, so this test has sent none:",
        idempotency::config::shown(timeout)
    )];

    for proxy in &last.ready {
        lines.push(format!("  {proxy}: ready"));
    }
    for (subject, reason) in &last.pending {
        lines.push(format!("  {subject}: {reason}"));
    }
    if last.pending.is_empty() {
        lines.push("  there was no time for two polls that agree".to_owned());
    }

    lines.push(
        "Run the test again, or raise `verify.waitSeconds` and Helm's --timeout. If the statistics \
         can't be read here, 0 skips the wait, and you have to check the proxies yourself."
            .to_owned(),
    );
    // Helm also prints the log of the pod that the previous test has left.
    lines.push("Any report of `verify` below is that of an earlier test.".to_owned());

    lines.join("\n")
}
