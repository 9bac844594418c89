//! With a list of trusted proxies, only they may name the caller of a covered request.
//!
//! Every peer of a test is on loopback, which `run` trusts. So a wrapper of Envoy narrows that
//! range to ::1, and the client at 127.0.0.1 is a stranger unless the list names it.

use testkit::cli::{Running, url};
use testkit::envoy::binary;
use testkit::scratch::Scratch;
use testkit::{FakeService, Request, eventually, refusal, unique_key};

const OTHER_PEER: &str = "--trusted-proxy=127.0.0.2";
const RULES: &str = "\
rules:
- { name: payments, match: { path: { prefix: /payments } }, scope: [{ header: x-account-id }] }
- { name: hooks, match: { path: { prefix: /hooks } }, scope: shared, execution: detached }
";

struct Shop {
    service: FakeService,
    scratch: Scratch,
}

impl Shop {
    async fn new(rules: &str) -> Self {
        let wrapper = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] || sed -i 's/127\\.0\\.0\\.0/127.255.0.0/; s/\"prefix_len\": 8/\"prefix_len\": 16/' \"$TMPDIR\"/*/*.json\nexec '{}' \"$@\"\n",
            binary().display()
        );
        let scratch = Scratch::with_files(&[("rules.yaml", rules)]);
        scratch.put_program("envoy", &wrapper);

        let service = FakeService::start().await;
        Self { service, scratch }
    }

    async fn start(&self, trust: &str) -> Running {
        let mut arguments = vec!["--config=rules.yaml", "--store=records.db", "--json"];
        arguments.extend(trust.split(' '));

        Running::start_with(&url(&self.service), &arguments, |command| {
            command.env("ENVOY_PATH", self.scratch.path().join("envoy"));
            command.current_dir(self.scratch.path());
        })
        .await
    }

    async fn assert_runs_once(&self, running: &Running, path: &str) {
        let key = unique_key();
        let request = as_alice(path, &key).header("authorization", "Bearer of-alice");

        let first = running.ask(&request).await;
        assert!(first.ran(), "{first:?}");
        assert!(running.ask(&request).await.replays(&first));
        assert_eq!(self.service.executions_of(&key), 1);
        self.assert_service_saw_alice();
    }

    fn assert_service_saw_alice(&self) {
        let seen = self.service.requests().pop().unwrap();

        assert_eq!(seen.header_lines("x-account-id"), [b"alice"]);
        assert_eq!(seen.header("x-idempotency-forwarded-scope-0"), None);
    }
}

fn as_alice(path: &str, key: &str) -> Request {
    Request::post(path).key(key).account("alice")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_no_stored_response_but_its_other_requests_are_unchanged() {
    let shop = Shop::new(RULES).await;
    let mut as_proxy = shop.start("--trusted-proxy=127.0.0.1").await;
    assert!(as_proxy.ask(&as_alice("/payments", "paid")).await.ran());
    as_proxy.signal(libc::SIGTERM);
    assert_eq!(as_proxy.exit_code().await, Some(0));

    let as_stranger = shop.start(OTHER_PEER).await;

    for (key, executions) in [("paid", 1), ("new", 0)] {
        let response = as_stranger.ask(&as_alice("/payments", key)).await;
        assert_eq!(response.kind(), refusal(400, "invalid-scope"));
        assert_eq!(shop.service.executions_of(key), executions);
    }
    as_stranger.wait_output("a peer that is not trusted").await;

    for uncovered in [Request::get("/payments"), Request::post("/search")] {
        assert!(as_stranger.ask(&uncovered.account("alice")).await.ran());
        shop.assert_service_saw_alice();
    }
    shop.assert_runs_once(&as_stranger, "/hooks").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_enforced_rule_that_nothing_else_secures_refuses_a_stranger() {
    let shop = Shop::new(&format!("defaults: {{ mode: shadow }}\n{RULES}")).await;
    let running = shop.start(OTHER_PEER).await;
    let reload = async |rules: &str| {
        let before = running.events("reloaded").len();
        shop.scratch.put("rules.yaml", rules);
        eventually("a reload", async || {
            running.events("reloaded").len() > before
        })
        .await;
    };
    assert!(running.ask(&as_alice("/payments", "watched")).await.ran());

    reload(RULES).await;
    let response = running.ask(&as_alice("/payments", "enforced")).await;
    assert_eq!(response.kind(), refusal(400, "invalid-scope"));
    assert_eq!(shop.service.executions_of("enforced"), 0);

    reload(&format!("# validate --allow scope-forgeable\n{RULES}")).await;
    shop.assert_runs_once(&running, "/payments").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_refused_with_a_credential_in_the_scope_without_proxies_or_if_that_is_accepted() {
    let with_credential =
        RULES.replace("x-account-id }", "x-account-id }, { authorization: true }");

    for (rules, trust) in [
        (with_credential.as_str(), OTHER_PEER),
        (RULES, "--trusted-proxy=none"),
        (RULES, "--trusted-proxy=127.0.0.2 --allow=scope-forgeable"),
    ] {
        let shop = Shop::new(rules).await;
        let running = shop.start(trust).await;

        shop.assert_runs_once(&running, "/payments").await;
    }
}
