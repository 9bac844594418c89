//! The same traffic goes through shadow mode and through `enforce`. The verdict of
//! `idempotency shadow` must predict what happens under `enforce`.

use std::collections::BTreeMap;

use serde_json::Value;
use testkit::{Response, cli};

use super::traffic::{EnvoyWithService, Traffic};

/// Clients that also work under `enforce`. They send 15 duplicates: 1 and 13 from `Repeats(2)` and
/// `Repeats(14)`, and 1 from `ClicksTwice`. They also send 20 requests without a key.
const HARMLESS: [Traffic; 7] = [
    Traffic::Repeats(1),
    Traffic::Repeats(2),
    Traffic::Repeats(14),
    Traffic::ClicksTwice,
    Traffic::LosesConnection,
    Traffic::RetriesAt("/pay/busy"),
    Traffic::OmitsOptionalKey(20),
];

/// One more client, beside the `HARMLESS` ones.
#[derive(Clone, Copy)]
struct Case {
    traffic: Traffic,
    /// The counters that the verdict names.
    counters: &'static [&'static str],
    /// The statuses that the client gets under `enforce`.
    statuses: &'static [u16],
}

const UNDER_ANY_RULE: [Case; 7] = [
    Case {
        traffic: Traffic::OmitsRequiredKey,
        counters: &["shadow.rejected"],
        statuses: &[400],
    },
    Case {
        traffic: Traffic::ReusesKeyForAnotherAmount,
        counters: &["shadow.mismatches"],
        statuses: &[200, 422],
    },
    Case {
        traffic: Traffic::GivesUpWithTrailers,
        counters: &["shadow.failed_replies"],
        statuses: &[424],
    },
    Case {
        // The service answers 500.
        traffic: Traffic::RetriesAt("/pay/broken"),
        counters: &["shadow.failed_replies"],
        statuses: &[500, 424],
    },
    Case {
        // The response is too large to be stored.
        traffic: Traffic::RetriesAt("/pay/large"),
        counters: &["shadow.not_kept_replies"],
        statuses: &[200, 409],
    },
    Case {
        // The service answers 409 with `Retry-After`, and would answer 201 the next time.
        traffic: Traffic::RetriesAt("/pay/locked"),
        counters: &["stored_with_retry_after", "shadow.other_status"],
        statuses: &[409, 409],
    },
    Case {
        traffic: Traffic::RetriesExempt,
        counters: &["bypassed.key_ignored"],
        statuses: &[200, 200],
    },
];

/// The counters that predict a refusal, each for as many requests as its value.
const OF_REFUSALS: [&str; 5] = [
    "shadow.rejected",
    "shadow.mismatches",
    "shadow.failed_replies",
    "shadow.not_kept_replies",
    "shadow.over_limits",
];

mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_verdict_on_an_inline_rule_says_what_enforcing_does() {
        let cases: [Case; 2] = [
            Case {
                traffic: Traffic::GivesUp,
                counters: &["shadow.failed_replies"],
                statuses: &[424],
            },
            Case {
                traffic: Traffic::GetsHugeResponse,
                counters: &[],
                statuses: &[200],
            },
        ];

        assert_predicted("inline", &cases).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_verdict_on_a_detached_rule_says_what_enforcing_does() {
        let cases: [Case; 2] = [
            Case {
                traffic: Traffic::GivesUp,
                counters: &[],
                statuses: &[200],
            },
            Case {
                traffic: Traffic::GetsHugeResponse,
                counters: &["shadow.over_limits"],
                statuses: &[502],
            },
        ];

        assert_predicted("detached", &cases).await;
    }
}

/// `own_cases` are those whose result depends on the kind of `execution`.
async fn assert_predicted(execution: &str, own_cases: &[Case]) {
    let (shadow, enforce) = tokio::join!(
        EnvoyWithService::start("shadow", execution),
        EnvoyWithService::start("enforce", execution)
    );

    assert_harmless_traffic_passes(&shadow, &enforce).await;

    for &Case {
        traffic,
        counters,
        statuses,
    } in own_cases.iter().chain(&UNDER_ANY_RULE)
    {
        let mixed = [&HARMLESS[..], &[traffic]].concat();

        let (report, responses) = compare(&shadow, &enforce, &mixed).await;

        let named: Vec<&str> = counters_of(&report).map(|(name, _)| name).collect();
        let got: Vec<u16> = responses.iter().map(|response| response.status).collect();
        assert_eq!(named, counters, "{traffic:?}");
        assert_eq!(got, statuses, "{traffic:?}");
        assert_eq!(report["verdict"] == "pass", named.is_empty(), "{report}");
        // With those counters accepted, it passes.
        assert_eq!(verdict(&shadow, &named)["verdict"], "pass", "{traffic:?}");
    }
}

async fn assert_harmless_traffic_passes(shadow: &EnvoyWithService, enforce: &EnvoyWithService) {
    let (report, _) = compare(shadow, enforce, &HARMLESS).await;
    assert_eq!(report["verdict"], "pass", "{report}");
    assert_eq!(report["duplicates"], 15);
    assert_eq!(report["without_key"], 20);
    assert!(report["uptime_seconds"].is_u64(), "{report}");
    for proxy in [shadow, enforce] {
        assert_eq!(proxy.envoy.metric("bypassed.no_key").await, 20);
    }
}

/// Sends the traffic to both, and asserts that the verdict has predicted each refusal and each
/// saved run. Returns the verdict, and the responses of the last client under `enforce`.
async fn compare(
    shadow: &EnvoyWithService,
    enforce: &EnvoyWithService,
    traffic: &[Traffic],
) -> (Value, Vec<Response>) {
    let case = format!("{:?}", traffic.last().unwrap());
    let (observed, mut enforced) = tokio::join!(
        Run::send_traffic(shadow, traffic),
        Run::send_traffic(enforce, traffic)
    );
    let report = verdict(shadow, &[]);

    let predicted: BTreeMap<&str, u64> = counters_of(&report)
        .filter(|(name, _)| OF_REFUSALS.contains(name))
        .collect();
    assert_eq!(observed.refusals(), BTreeMap::new(), "{case}");
    assert_eq!(enforced.refusals(), predicted, "{case}");

    // A request that lacks a required key, or reuses one, also doesn't run under `enforce`, but it
    // is no duplicate.
    let invalid: u64 = ["shadow.rejected", "shadow.mismatches"]
        .iter()
        .filter_map(|name| predicted.get(name))
        .sum();
    let saved_runs = observed.runs - enforced.runs;
    assert_eq!(report["duplicates"], saved_runs - invalid, "{case}");

    (report, enforced.responses.pop().unwrap())
}

/// The report of `idempotency shadow`, with `--accept` for each of `accepted`.
fn verdict(proxy: &EnvoyWithService, accepted: &[&str]) -> Value {
    let address = format!("http://{}", proxy.envoy.admin_addr());
    let mut arguments = vec!["shadow", "--json", &address];
    for name in accepted {
        arguments.extend(["--accept", name]);
    }

    cli::run(&arguments).json()["proxies"][0].take()
}

fn counters_of(report: &Value) -> impl Iterator<Item = (&str, u64)> {
    let counters = report["counters"].as_array().unwrap();
    counters.iter().map(|counter| {
        let name = counter["name"].as_str().unwrap();
        (name, counter["value"].as_u64().unwrap())
    })
}

/// What the clients and the service have seen.
struct Run {
    responses: Vec<Vec<Response>>,
    runs: u64,
}

impl Run {
    /// Plays the clients one after another, with counters that begin at 0.
    async fn send_traffic(proxy: &EnvoyWithService, traffic: &[Traffic]) -> Self {
        proxy.envoy.admin_post("/reset_counters").await;
        let earlier_runs = proxy.runs();

        let mut responses = Vec::new();
        for client in traffic {
            responses.push(proxy.play(*client).await);
        }

        Self {
            responses,
            runs: (proxy.runs() - earlier_runs) as u64,
        }
    }

    /// Counts the filter's refusals, by the counter that should have predicted them.
    fn refusals(&self) -> BTreeMap<&'static str, u64> {
        let mut refusals = BTreeMap::new();

        for response in self.responses.iter().flatten() {
            let counter = match (response.status, response.header("x-idempotency-refusal")) {
                // A 409 for a running payment counts under `duplicates`, not as a refusal.
                (_, None) | (409, Some("in-flight")) => continue,
                (400, Some("missing-key")) => "shadow.rejected",
                (422, Some("mismatch")) => "shadow.mismatches",
                (424, Some("failed")) => "shadow.failed_replies",
                (409, Some("response-not-kept")) => "shadow.not_kept_replies",
                (502, Some("failed")) => "shadow.over_limits",
                other => panic!("no counter predicts {other:?}"),
            };
            *refusals.entry(counter).or_default() += 1;
        }
        refusals
    }
}
