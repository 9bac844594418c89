//! Follows the advice of `validate --against`, and the safe ways of docs/operate/upgrade.md, on a
//! simulated proxy. Most tests first show the harm of a direct change, and then that the advised
//! way avoids it.
//!
//! The usual request is `POST /pay` from `x-account-id: alice`. A row such as `(&new, 2)` has a
//! configuration, and how often the payment runs under it. "A TTL" is the default `record_ttl` of
//! 24 hours.

use std::time::Duration;

use idempotency::config;
use idempotency::store::redis::Answer;
use idempotency_check::change::{Change, ChangeKind, Deployment, Version, compare};
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request, grpc_frame};
use simulation::reference::ReferenceStore;

use super::truth::load;

/// The outcome of a request that reaches the service.
const RAN: &str = "forwarded";
const REPLAYED: &str = "replayed 201 paid";
const MINUTE: Duration = Duration::from_secs(60);
/// The default `record_ttl`.
const TTL: Duration = Duration::from_secs(24 * 3600);

/// Makes the request of a client with this key.
type Client = fn(&str) -> Request;

fn with_header(key: &str) -> Request {
    Request::post(key, "amount=1")
}

fn with_other_header(key: &str) -> Request {
    with_header(key)
        .without("idempotency-key")
        .with("x-key", key)
}

fn on_new_path(key: &str) -> Request {
    with_header(key)
        .with(":path", "/v2/pay")
        .with("x-tenant", "a")
}

/// A webhook's event, whose key is the `id` in its body.
fn event(key: &str) -> Request {
    Request::post("", json!({ "id": key, "type": "paid" }).to_string())
        .without("idempotency-key")
        .with("content-type", "application/json")
}

/// The rule `pay`, for `/pay` and by account, with these settings.
fn rule(settings: Value) -> Value {
    let mut rule = json!({ "name": "pay", "match": { "path": { "prefix": "/pay" } }, "scope": [{ "header": "x-account-id" }] });
    for (name, value) in settings.as_object().unwrap() {
        rule[name] = value.clone();
    }
    rule
}

fn with_rules(rules: &[Value]) -> Value {
    json!({ "store": { "shared_data": { "max_records": 1024 } }, "rules": rules })
}

/// A configuration whose one rule has these settings.
fn with(settings: Value) -> Value {
    with_rules(&[rule(settings)])
}

fn key_from(sources: Value) -> Value {
    with(json!({ "key": { "from": sources } }))
}

/// A configuration with these encryption keys, the one that encrypts new records, and the variable
/// of the hash key.
fn protected(ids: &[&str], seal_with: Option<&str>, hash_key: &str) -> Value {
    let keys: Vec<Value> = ids
        .iter()
        .map(|id| json!({ "id": id, "env": format!("KEY_{id}") }))
        .collect();

    let mut config = with(json!({}));
    config["protect"] = json!({ "keys": keys, "hash_key_env": hash_key });
    if let Some(id) = seal_with {
        config["protect"]["seal_with"] = json!(id);
    }
    config
}

fn changes(old: &Value, new: &Value) -> Vec<Change> {
    let deployment = &Deployment::without_overrides();
    let (old, new) = (load(old), load(new));
    let version = |config| Version { config, deployment };

    compare(version(&old), version(&new))
}

/// Sends a request to a new worker, and lets the service answer if the request reaches it.
fn send(memory: &Memory, config: &Value, request: &Request) -> String {
    let mut proxy = Proxy::new(memory, config);
    let id = proxy.send(request);

    let outcome = proxy.outcome(id);
    if outcome == RAN {
        proxy.respond(id, 201, "paid");
    }
    outcome
}

/// Asserts that the outcome of a retry after the change begins with `harm`, and that the comparison
/// gives this advice.
#[track_caller]
fn assert_advised(old: &Value, new: &Value, client: Client, harm: &str, advice: &str) {
    let memory = Memory::default();
    assert_eq!(send(&memory, old, &client("first-key")), RAN);
    let retry = send(&memory, new, &client("first-key"));
    assert!(retry.starts_with(harm), "{retry}: {new}");

    let found = changes(old, new);
    assert!(
        found.iter().any(|change| change.advice.contains(advice)),
        "{advice}: {found:#?}"
    );
}

/// A service whose clients pay after each step of its operator, and retry all their payments. Each
/// step asserts that every retry is replayed, and that no payment has run twice.
struct SimulatedService {
    memory: Memory,
    config: Value,
    client: Client,
    /// The payments that their clients still retry.
    open: Vec<Request>,
    payments: usize,
    executions: usize,
}

impl SimulatedService {
    #[track_caller]
    fn open(config: &Value, client: Client) -> Self {
        let mut service = Self {
            memory: Memory::default(),
            config: config.clone(),
            client,
            open: Vec::new(),
            payments: 0,
            executions: 0,
        };
        service.pay_and_retry();
        service
    }

    /// Takes a step that the comparison lets pass.
    #[track_caller]
    fn change(&mut self, config: &Value) -> &mut Self {
        let found = changes(&self.config, config);
        assert!(found.iter().all(|change| !change.is_certain), "{found:#?}");

        self.change_with_allow(config)
    }

    /// Takes a step that the comparison may refuse, as with `--allow`.
    #[track_caller]
    fn change_with_allow(&mut self, config: &Value) -> &mut Self {
        self.config = config.clone();
        self.pay_and_retry()
    }

    #[track_caller]
    fn change_clients(&mut self, client: Client) -> &mut Self {
        self.client = client;
        self.pay_and_retry()
    }

    /// Lets a TTL pass without new payments. The clients retry a minute before its end, and then
    /// stop.
    #[track_caller]
    fn take_downtime(&mut self) -> &mut Self {
        self.memory.pass(TTL.saturating_sub(MINUTE));
        self.retry();

        self.memory.pass(MINUTE);
        self.open.clear();
        self
    }

    /// Lets the TTL pass, with a payment at its end.
    #[track_caller]
    fn wait_a_ttl(&mut self) -> &mut Self {
        self.take_downtime().pay_and_retry()
    }

    #[track_caller]
    fn pay_and_retry(&mut self) -> &mut Self {
        self.payments += 1;
        let request = (self.client)(&format!("key-{}", self.payments));
        self.executions += usize::from(send(&self.memory, &self.config, &request) == RAN);
        self.open.push(request);

        self.retry();
        self
    }

    #[track_caller]
    fn retry(&mut self) {
        for request in &self.open {
            let outcome = send(&self.memory, &self.config, request);
            self.executions += usize::from(outcome == RAN);

            assert_eq!(self.executions, self.payments, "{}", self.config);
            assert_eq!(outcome, REPLAYED, "{}", self.config);
        }
    }
}

/// While one of these sources has a value, the body's `id` is not read as a key of its own.
#[test]
fn the_advice_does_not_list_a_key_source_beside_those_that_it_overrides() {
    let id = json!({ "body": "/id" });
    let all = json!({ "all": [id, { "body": "/type" }] });
    let rows: [(Value, Client); 3] = [
        (all, event),
        (json!({ "header": "ce-id" }), |key| {
            event(key).with("ce-id", format!("of-{key}"))
        }),
        (json!({ "header": "x-amz-sns-message-id" }), |key| {
            event(key).with("x-amz-sns-message-id", format!("of-{key}"))
        }),
    ];

    let old = key_from(json!([id]));
    for (source, client) in rows {
        for new in [key_from(json!([source])), key_from(json!([source, id]))] {
            let advice = "Listing both sources in key.from doesn't help";
            assert_advised(&old, &new, client, RAN, advice);
            assert_advised(&new, &old, client, RAN, advice);
            assert!(changes(&old, &new)[0].is_certain);

            SimulatedService::open(&old, client)
                .take_downtime()
                .change_with_allow(&new);
        }
    }
}

#[test]
fn no_change_of_the_sources_runs_a_retry_again_without_saying_so() {
    let id = json!({ "body": "/id" });
    let header = json!({ "header": "x-key" });
    let sources = [
        json!({ "all": [id, { "body": "/type" }] }),
        json!({ "all": [header, id] }),
        json!({ "header": "ce-id" }),
        header,
        id,
    ];

    // All valid lists of one or two sources are compared with each other.
    let mut configs = Vec::new();
    for first in &sources {
        configs.push(key_from(json!([first])));
        for second in sources.iter().filter(|second| *second != first) {
            configs.push(key_from(json!([first, second])));
        }
    }
    configs.retain(|config| config::load(config.to_string().as_bytes()).is_ok());

    let as_form = event("a").with("content-type", "application/x-www-form-urlencoded");
    let requests = [
        event("a"),
        event("a").with("x-key", "b").with("ce-id", "c"),
        as_form.with("x-key", "b"),
    ];

    let mut second_runs = 0;
    for old in &configs {
        for new in &configs {
            let runs_twice = requests.iter().any(|request| {
                let memory = Memory::default();
                send(&memory, old, request) == RAN && send(&memory, new, request) == RAN
            });
            let found = changes(old, new);
            let is_announced = found
                .iter()
                .any(|change| change.message.contains("run again"));

            assert!(is_announced || !runs_twice, "{old}\n{new}\n{found:#?}");
            second_runs += usize::from(runs_twice);
        }
    }

    // Enough of the changes are harmful for the test to mean something.
    assert!(second_runs > configs.len(), "{second_runs}");
}

#[test]
fn a_key_moves_to_another_header_while_both_are_listed() {
    let old = with(json!({}));
    let new = with(json!({ "header": "x-key", "missing_key": "pass" }));
    assert_advised(&old, &new, with_header, RAN, "list the old sources");

    let both = key_from(json!([{ "header": "idempotency-key" }, { "header": "x-key" }]));
    SimulatedService::open(&old, with_header)
        .change(&both)
        .change_clients(with_other_header)
        .wait_a_ttl()
        .change_with_allow(&new);
}

#[test]
fn another_scope_or_namespace_goes_to_new_paths() {
    let old = with(json!({}));
    let scope = json!([{ "header": "x-account-id" }, { "header": "x-tenant" }]);
    let client: Client = |key| with_header(key).with("x-tenant", "a");

    for settings in [json!({ "scope": scope }), json!({ "namespace": "new" })] {
        let new = with(settings.clone());
        assert_advised(&old, &new, client, RAN, "on new paths or hosts only");

        let mut second = rule(settings);
        second["name"] = json!("second");
        second["match"] = json!({ "path": { "prefix": "/v2/" } });
        SimulatedService::open(&old, client)
            .change(&with_rules(&[second, rule(json!({}))]))
            .change_clients(on_new_path);
    }
}

#[test]
fn the_parts_of_a_scope_keep_their_order() {
    let (account, shop) = (
        json!({ "header": "x-account-id" }),
        json!({ "constant": "shop" }),
    );
    let old = with(json!({ "scope": [account, shop] }));
    let new = with(json!({ "scope": [shop, account], "in_flight": "wait" }));
    assert_advised(&old, &new, with_header, RAN, "in their old order");

    let kept = with(json!({ "scope": [account, shop], "in_flight": "wait" }));
    SimulatedService::open(&old, with_header).change(&kept);
}

#[test]
fn requests_keep_an_enforced_rule_with_the_same_settings() {
    let old = with(json!({}));
    let elsewhere = json!({ "match": { "path": { "prefix": "/other" } } });

    for settings in [
        json!({ "mode": "off" }),
        json!({ "mode": "shadow" }),
        elsewhere,
    ] {
        let new = with(settings.clone());
        assert_advised(&old, &new, with_header, RAN, "keep an enforced rule");

        let kept = rule(json!({ "name": "kept" }));
        SimulatedService::open(&old, with_header).change(&with_rules(&[kept, rule(settings)]));
    }
}

#[test]
fn no_record_outlives_the_advised_downtime() {
    let old = with(json!({}));
    let mut larger = old.clone();
    larger["store"]["shared_data"]["max_records"] = json!(65_536);
    let mut elsewhere = old.clone();
    elsewhere["store"]["shared_data"]["namespace"] = json!("new");

    for new in [
        with(json!({ "scope": "shared" })),
        with(json!({ "namespace": "new" })),
        with(json!({ "mode": "off" })),
        key_from(json!([{ "query": "key" }])),
        larger,
        elsewhere,
    ] {
        let advice = &changes(&old, &new)[0].advice;
        assert!(advice.contains("stopped retrying, at most 24h"), "{advice}");
    }

    assert_records_expire_during_downtime(&old);
}

fn assert_records_expire_during_downtime(old: &Value) {
    // After the downtime, even the old configuration runs the first key again.
    let mut service = SimulatedService::open(old, with_header);
    service.take_downtime().memory.pass(MINUTE);
    assert_eq!(send(&service.memory, old, &with_header("key-1")), RAN);

    // The memory of a second process stands for a new, empty store.
    service.memory = Memory::for_process(2);
    service.change_with_allow(&with(json!({ "scope": "shared" })));
}

#[test]
fn a_fingerprint_changes_by_way_of_previous() {
    let with_fingerprint = |fingerprint: Value| with(json!({ "fingerprint": fingerprint }));
    let value = json!({ "as": "value" });
    let (old, new) = (with(json!({})), with_fingerprint(json!({ "body": value })));
    assert_advised(&old, &new, event_with_header, "422", "fingerprint.previous");

    let both = with_fingerprint(json!({ "body": value, "previous": [{}] }));
    assert!(changes(&both, &new)[0].advice.starts_with("keep the entry"));

    // The new fingerprint is first only accepted, then written, and after a TTL the only one.
    SimulatedService::open(&old, event_with_header)
        .change(&with_fingerprint(
            json!({ "previous": [{ "body": value }] }),
        ))
        .change(&both)
        .wait_a_ttl()
        .change(&new);
}

fn event_with_header(key: &str) -> Request {
    event(key).with("idempotency-key", key)
}

#[test]
fn protect_and_its_hash_key_can_be_removed_a_ttl_after_seal_with() {
    let old = protected(&["a"], Some("a"), "HASH");

    for new in [with(json!({})), protected(&["a"], Some("a"), "OTHER")] {
        assert_advised(&old, &new, with_header, "422", "seal_with");

        SimulatedService::open(&old, with_header)
            .change(&protected(&["a"], None, "HASH"))
            .wait_a_ttl()
            .change(&new);
    }
}

#[test]
fn an_encryption_key_stays_for_the_ttl() {
    let old = protected(&["a"], Some("a"), "HASH");
    let new = protected(&["b"], Some("b"), "HASH");
    assert_advised(&old, &new, with_header, "409", "keep the old one in keys");

    SimulatedService::open(&old, with_header)
        .change(&protected(&["a", "b"], Some("b"), "HASH"))
        .wait_a_ttl()
        .change(&new);
}

#[test]
fn clients_change_a_ttl_before_a_limit() {
    let old = with(json!({}));
    let sources = json!([{ "header": "idempotency-key" }, { "header": "x-key" }]);

    // Each row has a stricter configuration, a client that it refuses, and the status of the
    // refusal.
    let rows: [(Value, Client, &str); 4] = [
        (
            with(json!({ "key": { "max_length": 16 } })),
            |key| with_header(&key.repeat(4)),
            "400",
        ),
        (
            with(json!({ "max_scope_length": 8 })),
            |key| with_header(key).with("x-account-id", "a-long-account"),
            "400",
        ),
        (
            with(json!({ "max_request_body_bytes": 16 })),
            |key| Request::post(key, "a body of more than 16 bytes"),
            "413",
        ),
        (
            key_from(sources),
            |key| with_header(key).with("x-key", "another"),
            "400",
        ),
    ];

    for (new, client, harm) in rows {
        assert_advised(&old, &new, client, harm, "change the clients first");

        SimulatedService::open(&old, client)
            .change_clients(with_header)
            .wait_a_ttl()
            .change(&new);
    }
}

#[test]
fn clients_change_a_ttl_before_a_second_source_gets_a_valid_key() {
    let sources = json!([{ "header": "idempotency-key" }, { "header": "x-key" }]);
    let old = with(json!({ "key": { "from": sources, "max_length": 16 } }));
    let new = key_from(sources);

    // The client's second key is too long to count under the old limit, and conflicts under the
    // new.
    let client: Client = |key| with_header(key).with("x-key", key.repeat(4));
    assert_advised(&old, &new, client, "400", "change the clients first");

    SimulatedService::open(&old, client)
        .change_clients(with_header)
        .wait_a_ttl()
        .change(&new);
}

#[test]
fn an_abandoned_record_stays_blocked_with_retain() {
    let policy = |on_abandoned: &str| with(json!({ "on_abandoned": on_abandoned }));
    let found = changes(&policy("retain"), &policy("takeover"));
    assert_eq!(found[0].kind, ChangeKind::Policy);
    assert!(found[0].advice.starts_with("set on_abandoned: retain"));

    for (on_abandoned, executions) in [("takeover", 2), ("retain", 1)] {
        let memory = Memory::default();

        // The first request is never answered, and its lease ends.
        let mut crashed = Proxy::new(&memory, &policy("retain"));
        crashed.send(&with_header("k"));
        memory.pass(MINUTE * 30);

        let mut next = Proxy::new(&memory, &policy(on_abandoned));
        next.send(&with_header("k"));
        assert_eq!(crashed.executions.len() + next.executions.len(), executions);
    }
}

#[test]
fn calls_stay_protected_until_their_records_are_gone() {
    let old = with(json!({ "grpc": "protect" }));
    let new = with(json!({ "grpc": "pass" }));
    assert!(
        changes(&old, &new)[0]
            .advice
            .starts_with("keep grpc: protect")
    );

    for (config, executions) in [(&new, 2), (&old, 1)] {
        let memory = Memory::default();
        let mut first = Proxy::new(&memory, &old);
        let id = first.send(&Request::grpc("k", "message"));
        first.respond_grpc(id, "paid");
        memory.pass(TTL.saturating_sub(MINUTE));

        let mut next = Proxy::new(&memory, config);
        next.send(&Request::grpc("k", "message"));
        assert_eq!(first.executions.len() + next.executions.len(), executions);
    }
}

#[test]
fn clients_end_their_calls_a_ttl_before_a_shorter_grpc_end_timeout() {
    let timed = |timeout: &str| with(json!({ "grpc": "protect", "grpc_end_timeout": timeout }));
    let (old, new) = (timed("5s"), timed("1s"));
    assert!(
        changes(&old, &new)[0]
            .advice
            .starts_with("change the clients first")
    );

    let memory = Memory::default();
    let mut executions = 0;

    // Makes a call whose client keeps its stream open for this long, and returns the outcome.
    let mut call = |config: &Value, key: &str, open_seconds: u64| {
        let mut proxy = Proxy::new(&memory, config);
        let id = proxy.begin(&Request::grpc(key, "message"));
        proxy.request_body(id, grpc_frame("message"), false);
        proxy.pass(Duration::from_secs(open_seconds));
        if proxy.outcome(id) == "held" {
            proxy.request_body(id, "", true);
        }

        let outcome = proxy.outcome(id);
        if outcome == RAN {
            proxy.respond_grpc(id, "paid");
        }
        executions += proxy.executions.len();
        outcome
    };

    // A call of 3 s fits the old timeout, and its retry fails under the new one.
    assert_eq!(call(&old, "slow", 3), RAN);
    assert!(!call(&new, "slow", 3).starts_with("replayed"));

    // The advised way keeps the old timeout for a TTL, while the clients become prompt.
    memory.pass(TTL.saturating_sub(MINUTE));
    assert!(call(&old, "slow", 3).starts_with("replayed"));
    assert_eq!(call(&old, "prompt", 0), RAN);

    memory.pass(MINUTE);
    assert!(call(&new, "prompt", 0).starts_with("replayed"));
    assert_eq!(executions, 2);
}

#[test]
fn a_rule_stays_detached_for_clients_that_give_up() {
    let old = with(
        json!({ "on_unknown": "release", "execution": "detached_direct", "execute_timeout": "5s" }),
    );
    let new = with(json!({ "on_unknown": "release" }));
    assert!(
        changes(&old, &new)[0]
            .advice
            .starts_with("keep execution: detached")
    );

    for (config, executions) in [(&new, 2), (&old, 1)] {
        let mut proxy = Proxy::new(&Memory::default(), config);
        let id = proxy.send(&with_header("k"));
        proxy.disconnect(id);
        proxy.send(&with_header("k"));

        // A detached execution is a callout, and not a forwarded request.
        let detached = proxy.host().callouts.len();
        assert_eq!(proxy.executions.len() + detached, executions);
    }
}

#[test]
fn an_old_key_stays_refused_with_uuid7_and_not_before() {
    // 2026-01-10T09:00:00Z, and a key of ten minutes later.
    const START: u64 = 1_768_035_600_000;
    let born = START + 600_000;

    // A UUIDv7 begins with its time in 48 bits.
    let key = format!(
        "{:08x}-{:04x}-7abc-9def-0123456789ab",
        born >> 16,
        born & 0xffff
    );

    let timed = |ttl: &str, key: Value| with(json!({ "record_ttl": ttl, "key": key }));
    let old = timed("1h", json!({ "format": "uuid7" }));
    let new = timed("3h", json!({ "format": "uuid7" }));
    let advised = timed(
        "3h",
        json!({ "format": "uuid7", "not_before": "2026-01-10T10:40:00Z" }),
    );
    let untimed = timed("1h", json!({ "format": "uuid" }));
    for (before, after, advice) in [
        (&old, &new, "set key.not_before"),
        (
            &advised,
            &new,
            "keep key.not_before in rule pay until that time is 3h in the past",
        ),
        (&old, &untimed, "keep key.format: uuid7"),
    ] {
        assert!(changes(before, after)[0].advice.starts_with(advice));
    }

    // Each row has the retry's configuration, its delay in minutes, and the executions. After 90
    // minutes the record has expired, so only the key's age can stop the retry. After 180 more,
    // the key is too old even for the new `record_ttl`.
    for (config, minutes, executions) in [
        (&new, 90, 2),
        (&advised, 90, 1),
        (&new, 90 + 180, 1),
        (&untimed, 90, 2),
        (&old, 90, 1),
    ] {
        let memory = Memory::default();
        memory.pass(Duration::from_millis(START - memory.now().as_millis()));
        // Starting a proxy creates the table. It must exist first, since it refuses keys older than
        // itself.
        Proxy::new(&memory, &old);

        memory.pass(MINUTE * 10);
        let first = send(&memory, &old, &with_header(&key));
        memory.pass(MINUTE * minutes);
        let retry = send(&memory, config, &with_header(&key));

        let runs = [first, retry].into_iter().filter(|outcome| outcome == RAN);
        assert_eq!(runs.count(), executions);
    }
}

#[test]
fn with_deny_no_retry_runs_while_the_store_is_away() {
    let old = with(json!({}));
    let mut new = old.clone();
    new["on_store_error"] = json!("allow");
    assert!(
        changes(&old, &new)[0]
            .advice
            .starts_with("keep on_store_error: deny")
    );

    for (config, executions) in [(&new, 2), (&old, 1)] {
        let mut store = ReferenceStore::default();
        let mut proxy = Proxy::with_remote_store(&Memory::default(), config);
        let first = proxy.claim_from(&mut store, "b");
        proxy.respond(first, 201, "paid");
        proxy.serve_from(&mut store);

        // The retry's claim can't reach the store.
        proxy.post("k", "b");
        let claim = proxy.next_request().unwrap();
        proxy.answer(claim.ticket, Answer::NotSent);
        assert_eq!(proxy.executions.len(), executions);
    }
}

#[test]
fn with_reject_a_full_table_keeps_its_records() {
    let when_full = |policy: &str| {
        let mut config = with(json!({ "scope": "shared" }));
        config["store"]["shared_data"] = json!({ "max_records": 100, "when_full": policy });
        config
    };
    let (old, new) = (when_full("reject"), when_full("evict_completed"));
    assert!(
        changes(&old, &new)[0]
            .advice
            .starts_with("keep when_full: reject")
    );

    for (config, executions) in [(&new, 2), (&old, 1)] {
        let memory = Memory::default();
        let first = send(&memory, &old, &with_header("k"));

        // Ten times as many keys follow as the table holds.
        for number in 0..1000 {
            memory.pass(Duration::from_secs(1));
            send(&memory, config, &with_header(&format!("other-{number}")));
        }
        let retry = send(&memory, config, &with_header("k"));

        let runs = [first, retry].into_iter().filter(|outcome| outcome == RAN);
        assert_eq!(runs.count(), executions);
    }
}

#[test]
fn with_mcp_a_retry_gets_its_response_under_its_new_id() {
    let fingerprint = json!({ "body": { "as": "value", "exclude": ["/id"] } });
    let with_mcp = |mcp: bool| with(json!({ "mcp": mcp, "fingerprint": fingerprint }));
    let (old, new) = (with_mcp(true), with_mcp(false));
    assert!(changes(&old, &new)[0].advice.starts_with("keep mcp: true"));

    let (name, value) = ("content-type", "application/json");
    let call = |id: u32| {
        let body = json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call" });
        Request::post("k", body.to_string()).with(name, value)
    };
    for (config, has_new_id) in [(&new, false), (&old, true)] {
        let memory = Memory::default();
        let mut first = Proxy::new(&memory, &old);
        let id = first.send(&call(1));
        first.respond_with(
            id,
            200,
            &[(name, value)],
            br#"{"jsonrpc":"2.0","id":1,"result":{}}"#,
        );

        let mut next = Proxy::new(&memory, config);
        let retry = next.send(&call(2));
        assert_eq!(next.outcome(retry).contains(r#""id":2"#), has_new_id);
        assert_eq!(first.executions.len() + next.executions.len(), 1);
    }
}
