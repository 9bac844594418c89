//! Two callers share a worker. The input drives the attacker, who must not affect the victim.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use idempotency::config::{self, Config};
use idempotency::worker::host::StreamId;
use simulation::proxy::{Memory, Message, Proxy, Request};

const SECRET: &[u8] = b"the victim's card";
const KEY: &str = "k";
const BODY: &str = "amount=1";
/// Steps of the attacker for one input.
const MAX_STEPS: usize = 32;
/// All steps together take far less than any `record_ttl`.
const STEP: Duration = Duration::from_millis(700);

fn configuration() -> Rc<Config> {
    thread_local! { static LOADED: RefCell<Option<Rc<Config>>> = const { RefCell::new(None) }; }
    LOADED.with_borrow_mut(|loaded| {
        let load = || {
            let json = br#"{"store": {"shared_data": {"max_records": 64, "max_bytes": 1048576}},
                "defaults": {"scope": [{"header": "x-account-id"}]},
                "rules": [
                    {"name": "waits", "match": {"path": {"prefix": "/waits"}}, "in_flight": "wait"},
                    {"name": "shadow", "match": {"path": {"prefix": "/shadow"}}, "mode": "shadow"},
                    {"name": "payments"}]}"#;
            Rc::new(config::load(json).unwrap_or_else(|errors| panic!("{errors}")))
        };
        Rc::clone(loaded.get_or_insert_with(load))
    })
}

fn victims(key: &str) -> Request {
    Request::post(key, BODY).with("x-account-id", "victim")
}

/// Returns the status and body that a client received.
fn seen(proxy: &Proxy, id: StreamId) -> Option<(u16, &[u8])> {
    proxy
        .received
        .get(&id)
        .map(|Message { status, body, .. }| (*status, body.as_slice()))
}

/// Each line of the input is a step of the attacker. What it sees is the same whether the victim is
/// there or not, and the victim is served as if it were alone.
pub fn isolation(data: &[u8]) {
    let config = configuration();
    let mut shared = Proxy::open(&Memory::default(), &config, false);
    let mut alone = Proxy::open(&Memory::default(), &config, false);

    let finished = shared.send(&victims(KEY));
    assert!(shared.executions.contains(&finished));
    shared.respond(finished, 201, SECRET);
    let running = shared.send(&victims("running"));

    let steps: Vec<&[u8]> = data.split(|byte| *byte == b'\n').take(MAX_STEPS).collect();
    let in_company = attack(&mut shared, &steps);
    assert_eq!(
        in_company,
        attack(&mut alone, &steps),
        "the attacker sees whether the victim is there"
    );

    assert!(shared.executions.contains(&running) && seen(&shared, running).is_none());
    shared.respond(running, 201, SECRET);
    let fresh = shared.send(&victims("fresh"));
    assert!(
        shared.executions.contains(&fresh),
        "a new request of the victim is refused"
    );

    for (key, first) in [(KEY, finished), ("running", running)] {
        let retry = shared.send(&victims(key));
        assert!(
            !shared.executions.contains(&retry),
            "a retry of the victim runs again"
        );
        assert_eq!(
            (seen(&shared, first), seen(&shared, retry)),
            (Some((201, SECRET)), Some((201, SECRET)))
        );
    }
}

/// What the attacker sees of a request: whether it ran, and the response.
type Sight = (bool, Option<(u16, Vec<u8>)>);

/// Runs the attacker's steps and returns its observations.
fn attack(proxy: &mut Proxy, steps: &[&[u8]]) -> Vec<Sight> {
    let mut sent = Vec::new();
    for step in steps {
        let Some((step, rest)) = step.split_first() else {
            continue;
        };
        match step {
            // The upstream answers the last request, or the client disconnects.
            b'0'..=b'9' | b'x' => {
                let Some(last) = sent.last().copied().filter(|id| proxy.is_open(*id)) else {
                    continue;
                };
                if *step == b'x' {
                    proxy.disconnect(last);
                } else if proxy.executions.contains(&last) {
                    const STATUSES: [u16; 10] = [200, 201, 204, 307, 401, 404, 409, 429, 500, 503];
                    proxy.respond(last, STATUSES[usize::from(step - b'0')], rest);
                }
            }
            b't' => proxy.pass(STEP),
            _ => sent.push(proxy.send(&request(rest))),
        }
    }

    let answer = |id: &StreamId| {
        let seen = seen(proxy, *id).map(|(status, body)| {
            // This body reveals the rule's typical request duration across all callers.
            let is_in_flight = status == 409 && body.windows(10).any(|part| part == b"/in-flight");
            (
                status,
                if is_in_flight {
                    b"in flight".to_vec()
                } else {
                    body.to_vec()
                },
            )
        });
        (proxy.executions.contains(id), seen)
    };
    let answers: Vec<_> = sent.iter().map(answer).collect();

    for id in sent {
        if proxy.is_open(id) {
            proxy.disconnect(id);
        }
    }
    answers
}

/// Parses `key|body|name: value|…`. As in HTTP, values exclude line endings. Authentication sets
/// the account.
fn request(fields: &[u8]) -> Request {
    let mut fields = fields.split(|byte| *byte == b'|');
    let mut next = || fields.next().unwrap_or_default();
    let (key, body) = (next(), next());
    let mut request = Request::post("", body).with("idempotency-key", key);

    let mut set = BTreeSet::new();
    for field in fields.take(8) {
        let Some((name, value)) = super::split_once(field, b": ") else {
            continue;
        };
        let Ok(name) = std::str::from_utf8(name) else {
            continue;
        };
        let name = name.to_ascii_lowercase();

        // The proxy rejects repeated pseudo-headers.
        let is_repeated_pseudo = name.starts_with(':') && !set.insert(name.clone());
        if name.is_empty() || name == "x-account-id" || is_repeated_pseudo {
            continue;
        }
        request = if name.starts_with(':') {
            request.with(&name, value)
        } else {
            request.and(&name, value)
        };
    }
    request.with("x-account-id", "attacker")
}
