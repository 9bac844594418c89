//! The first answer of an execution reaches its client whole, whatever Envoy's buffers hold.
//!
//! With `commit: before_response_end`, the filter holds a response's end until its record is
//! written. Envoy has a listener for each combination of buffer limit, store and `commit`. A
//! response of each length goes through each listener.

use std::net::SocketAddr;

use bytes::Bytes;
use serde_json::{Value, json};

use testkit::*;

const KIB: usize = 1024;
/// Envoy's response buffer limits in bytes. `None` is the default.
const BOUNDS: [Option<usize>; 4] = [Some(16 * KIB), Some(64 * KIB), Some(KIB * KIB), None];
const LENGTHS: [usize; 6] = [0, 1, 16 * KIB, 66 * KIB, KIB * KIB, 8 * KIB * KIB];
/// The default of `max_response_body_bytes`.
const MAX_KEPT: usize = 256 * KIB;
const COMMITS: [&str; 2] = ["before_response_end", "after_response"];
/// How the service writes a body: the first part of the path, and the most bytes in one write.
const WRITES: [(&str, usize); 2] = [("whole", usize::MAX), ("pieces", 10_000)];

/// Builds a body of 8 MiB, in words of four bytes that all differ, so that lost, duplicated or
/// reordered parts show. Shorter bodies are its prefixes.
fn longest_body() -> Bytes {
    let mut bytes = Vec::with_capacity(8 * KIB * KIB);
    for word in 0..2 * KIB as u32 * KIB as u32 {
        // Multiplying by an odd number keeps the words distinct, and varies all four bytes.
        bytes.extend_from_slice(&word.wrapping_mul(0x9e37_79b1).to_be_bytes());
    }
    bytes.into()
}

fn listener(name: &str, bound: Option<usize>, store: Store, commit: &str) -> ListenerSpec {
    let plugin = plugin_with(json!({"commit": commit}));
    let plugin = if store == Store::Redis {
        on_redis(plugin, Pace::PATIENT)
    } else {
        plugin
    };
    let mut filter = FilterSpec::new(&format!("{store:?}-{commit}"), plugin);
    // All filters share one VM.
    filter.vm_id = Some("sizes".to_owned());

    let mut listener = ListenerSpec::new(name, Some(filter));
    if let Some(bound) = bound {
        listener.per_connection_buffer_limit_bytes = Some(u32::try_from(bound).unwrap());
        // Envoy's minimum window is 65,535.
        let window = bound.max(65_535);
        listener.hcm_patch = json!({"http2_protocol_options": {
            "initial_stream_window_size": window, "initial_connection_window_size": window,
        }});
    }
    listener
}

/// Makes the service answer `/<writes>/<length>` with the first `length` bytes of `body`.
fn serve_every_length(service: &FakeService, body: &Bytes) {
    for length in LENGTHS {
        for (writes, most) in WRITES {
            let (mut reply, mut rest) = (Reply::status(201), body.slice(..length));
            while !rest.is_empty() {
                reply = reply.chunk(rest.split_to(most.min(rest.len())));
            }
            service.respond(&format!("/{writes}/{length}"), reply);
        }
    }
}

/// Requests each length twice from one listener, and returns the keys.
async fn try_every_length(
    envoy: SocketAddr,
    proto: Protocol,
    body: Bytes,
    what: String,
) -> Vec<String> {
    let mut keys = Vec::new();
    let mut client = Client::connect(envoy, proto).await;
    for length in LENGTHS {
        for (writes, _) in WRITES {
            let what = format!("{what}: {length} bytes, {writes}");
            let key = unique_key();
            let request = Request::post(&format!("/{writes}/{length}"))
                .key(&key)
                .body("amount=1");

            let first = client
                .send(&request)
                .await
                .unwrap_or_else(|error| panic!("{what}: {error:?}"));
            assert!(
                first.status == 201 && first.body == body[..length],
                "{what}: {}",
                first.body.len()
            );

            let retry = tokio::time::timeout(PATIENCE, retry_until_decided(&mut client, &request))
                .await
                .unwrap_or_else(|_| panic!("{what}: the key stays in flight"));
            if length <= MAX_KEPT {
                assert!(retry.replays(&first), "{what}: {:?}", retry.kind());
            } else {
                assert_eq!(retry.kind(), refusal(409, "response-not-kept"), "{what}");
            }
            keys.push(key);
        }
    }
    keys
}

/// A response may end before its record is written, and its key is in flight until then.
async fn retry_until_decided(client: &mut Client, request: &Request) -> Response {
    loop {
        let retry = client.send(request).await.unwrap();
        if retry.kind() != refusal(409, "in-flight") {
            return retry;
        }
    }
}

/// Envoy resets a response if the filter holds a last chunk that is larger than its buffer.
#[tokio::test(flavor = "multi_thread")]
async fn every_first_answer_arrives_whole() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let body = longest_body();
    serve_every_length(&service, &body);

    // Envoy may read a whole body from the service at once, so a last chunk can be large.
    let large_reads: Value = json!({"per_connection_buffer_limit_bytes": 8 * KIB * KIB});
    let mut builder = Envoy::builder()
        .service_addr(service.addr())
        .cluster_patch(large_reads);
    let mut names = Vec::new();
    for bound in BOUNDS {
        for store in Store::EACH {
            for commit in COMMITS {
                let name = format!("{bound:?} {store:?} {commit}");
                builder = builder.listener(listener(&name, bound, store, commit));
                names.push(name);
            }
        }
    }
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;

    // One client for each listener and protocol runs at the same time.
    let mut clients = Vec::new();
    for name in &names {
        for proto in Protocol::BOTH {
            let what = format!("{name} {proto:?}");
            clients.push(tokio::spawn(try_every_length(
                envoy.addr_of(name),
                proto,
                body.clone(),
                what,
            )));
        }
    }

    for client in clients {
        for key in client.await.unwrap() {
            assert_eq!(service.executions_of(&key), 1);
        }
    }
}
