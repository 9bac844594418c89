//! A table of unusual requests and responses, each sent beside another caller's running payment and
//! compared with plain Envoy.
//!
//! The proxy needs one worker, and a detached rule for [`PATH`] that is scoped by `x-account-id`.

mod cases;
mod observation;
mod raw_head;
mod service;

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use self::cases::{Case, Expectation};
use self::observation::{Observation, observe};
pub use self::service::Service;
use crate::mesh_site::HOST;
use crate::{
    Client, ClientError, Envoy, Protocol, Request, deep_merge, replace_text, send_once, unique_key,
};

/// The prefix of all paths in the table.
pub const PATH: &str = "/payments";
/// The rule that the table is made for, as YAML.
pub const RULES: &str = "rules:
- name: unusual
  match: { methods: [POST, PATCH, SETTLE], path: { prefix: /payments } }
  scope: [{ header: x-account-id }]
  execution: detached
  execute_timeout: 1m
  max_request_body_bytes: 1536KiB
  in_flight: wait
  wait_timeout: 30s
  on_abandoned: retain
";

/// Envoy's default `delayed_close_timeout`, by which HTTP/1.1 would delay the end of a truncated
/// response.
const DELAYED_CLOSE: Duration = Duration::from_secs(1);
/// A busy machine can delay one exchange as much, but hardly this many.
const MAX_TIMINGS: usize = 5;

/// Asserts that no case harms the other payment, and that each ends as in `bootstrap` without the
/// filter.
pub async fn assert_like_plain_envoy(proxy: SocketAddr, bootstrap: Value, service: &Service) {
    let is_native = bootstrap.to_string().contains("dynamic_module_config");
    let mut faults = Vec::new();

    for (case, mut expected) in on_plain_envoy(bootstrap, service).await {
        let mut trial = Trial::run(proxy, service, &case).await;
        if is_native {
            // Envoy appends its own address to each request of a native module:
            // docs/reference/native.md.
            trial.observation.forget_request_header("x-forwarded-for");
            expected.forget_request_header("x-forwarded-for");
        }

        trial
            .faults
            .extend(trial.observation.faults(&expected, &case));
        if case.expectation == Expectation::Truncated && !shows_at_once(proxy, service, &case).await
        {
            trial.faults.push("the failure shows late".to_owned());
        }
        faults.extend(trial.faults.iter().map(|fault| format!("{case}: {fault}")));
    }

    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Asserts that no case harms the other payment or runs twice, whatever its own response is.
pub async fn assert_harmless(proxy: SocketAddr, bootstrap: Value, service: &Service) {
    let mut faults = Vec::new();

    for (case, _) in on_plain_envoy(bootstrap, service).await {
        let trial = Trial::run(proxy, service, &case).await;
        faults.extend(trial.faults.iter().map(|fault| format!("{case}: {fault}")));
    }

    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Sends each unusual request once over both protocols, as a caller of its own, whatever becomes of
/// it.
pub async fn send_requests(proxy: SocketAddr) {
    for case in cases::requests() {
        let request = case.request.without("x-account-id").account("unusual");

        let _ = send_once(proxy, Protocol::Http1, &request.clone().key(unique_key())).await;
        let _ = raw_head::send(proxy, &request.key(unique_key())).await;
    }
}

/// Lets the first listener accept more than Envoy's defaults do: larger and more headers, any
/// method, and trailers.
pub fn relax_listener(bootstrap: &mut Value) {
    let settings = json!({
        "max_request_headers_kb": 96,
        "common_http_protocol_options": {"max_headers_count": 1200},
        "http_protocol_options": {"allow_custom_methods": true, "enable_trailers": true},
    });
    let listener = &mut bootstrap["static_resources"]["listeners"][0];

    deep_merge(
        &mut listener["filter_chains"][0]["filters"][0]["typed_config"],
        &settings,
    );
}

/// Gives the rules of a file in `envoy/` the method and the body size of [`RULES`].
pub fn widen_shipped_rules(bootstrap: &mut Value) {
    replace_text(
        bootstrap,
        r#""POST", "PATCH""#,
        r#""POST", "PATCH", "SETTLE""#,
    );
    replace_text(
        bootstrap,
        r#""defaults": {"#,
        r#""defaults": { "max_request_body_bytes": "1536KiB","#,
    );
}

/// The cases with their results. One for which the first listener's codec closes the connection
/// reaches no filter, and is left out.
async fn on_plain_envoy(bootstrap: Value, service: &Service) -> Vec<(Case, Observation)> {
    let plain = Envoy::shipped(without_filter(bootstrap))
        .native(false)
        .start()
        .await;
    let mut results = Vec::new();

    for case in cases::all(plain.addr(), service).await {
        let observation = observe(plain.addr(), service, &case, &unique_key()).await;
        assert!(
            !matches!(observation.response, Err(ClientError::TimedOut)),
            "{case} hangs in plain Envoy"
        );
        if observation.response.is_ok() || !observation.runs.is_empty() {
            results.push((case, observation));
        }
    }

    let executed = results
        .iter()
        .filter(|(_, observation)| !observation.runs.is_empty())
        .count();
    assert!(
        executed > results.len() / 2,
        "only {executed} cases reach the service"
    );
    results
}

/// Removes the filter, its body reader and the execution listener.
fn without_filter(mut bootstrap: Value) -> Value {
    let listeners = bootstrap["static_resources"]["listeners"]
        .as_array_mut()
        .expect("listeners");
    listeners.retain(|listener| listener["name"] == "ingress");

    for chain in listeners[0]["filter_chains"]
        .as_array_mut()
        .expect("filter chains")
    {
        let manager = chain["filters"]
            .as_array_mut()
            .and_then(|filters| filters.last_mut());
        let manager = &mut manager.expect("a connection manager")["typed_config"];
        // Otherwise each connection that the codec closes costs a second.
        manager["delayed_close_timeout"] = json!("0s");

        let filters = manager["http_filters"]
            .as_array_mut()
            .expect("HTTP filters");
        filters.retain(|filter| {
            !filter["name"]
                .as_str()
                .expect("a name")
                .contains("idempotency")
        });
    }

    bootstrap
}

fn payment() -> Request {
    Request::post(PATH).authority(HOST).body("amount=1")
}

async fn shows_at_once(proxy: SocketAddr, service: &Service, case: &Case) -> bool {
    for _ in 0..MAX_TIMINGS {
        if observe(proxy, service, case, &unique_key()).await.duration < DELAYED_CLOSE {
            return true;
        }
    }

    false
}

/// One case through the filter, with the faults that show without a comparison.
struct Trial {
    observation: Observation,
    faults: Vec<String>,
}

impl Trial {
    async fn run(proxy: SocketAddr, service: &Service, case: &Case) -> Trial {
        let other_key = unique_key();
        let other = payment()
            .account(service::HELD_ACCOUNT)
            .key(&other_key)
            .chunked(&[8]);
        let barrier = service.hold();
        let pending = Client::connect(proxy, Protocol::Http1)
            .await
            .start(&other)
            .await
            .expect("a proxy");
        barrier.wait_arrived(1, crate::PATIENCE).await;

        let key = unique_key();
        let observation = observe(proxy, service, case, &key).await;
        assert!(
            !matches!(observation.response, Err(ClientError::TimedOut)),
            "{case} hangs"
        );
        let mut faults = Vec::from_iter(fault_of_retry(proxy, service, case, &key).await);

        barrier.open();
        let response = pending.finish().await;
        let runs = service.runs_of(&other_key);
        if !response
            .as_ref()
            .is_ok_and(|response| response.text() == service::PAID)
            || runs.len() != 1
        {
            let status = response.map(|response| response.status);
            faults.push(format!(
                "the other payment got {status:?} after {} runs",
                runs.len()
            ));
        }

        // Only a detached execution gives a chunked request a length.
        assert!(
            runs[0].header("content-length").is_some(),
            "the other payment ran inline"
        );
        Trial {
            observation,
            faults,
        }
    }
}

/// A key that has run must not run again, and one that hasn't must be free.
async fn fault_of_retry(
    proxy: SocketAddr,
    service: &Service,
    case: &Case,
    key: &str,
) -> Option<String> {
    if service.runs_of(key).is_empty() {
        service.answer_with(None);
        let response = send_once(proxy, Protocol::Http1, &payment().key(key))
            .await
            .expect("a response");
        let is_free = response.text() == service::PAID && service.runs_of(key).len() == 1;
        return (!is_free).then(|| format!("the key gets {} after 0 runs", response.status));
    }

    let retry = observe(proxy, service, case, key).await;
    if retry.runs.len() != 1 {
        return Some(format!("{} runs after a retry", retry.runs.len()));
    }

    let counts_as_failure = retry.status() == Some(424);
    (case.expectation == Expectation::Truncated && !counts_as_failure).then(|| {
        format!(
            "the retry of a truncated response gets {:?}",
            retry.status()
        )
    })
}
