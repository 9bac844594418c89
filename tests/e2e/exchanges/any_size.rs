//! Uploads under `max_request_body_bytes: "unlimited"`, which wait in Envoy's flow control while
//! their claim is pending.
//!
//! The rule doesn't hash bodies, and lets duplicates wait. The listener `main` has Envoy's default
//! buffers, and the others have the smallest.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::*;

const MIB: usize = 1 << 20;
const SMALL_BUFFER: u32 = 32 << 10;
/// The least that Envoy accepts.
const SMALL_WINDOW: u32 = 65_535;
/// The filter holds a replay back until the retry's upload has ended, and waits at least this long.
const MAX_SILENCE: Duration = Duration::from_secs(1);

fn plugin() -> Value {
    plugin_with(json!({
        "max_request_body_bytes": "unlimited",
        "fingerprint": {"body": false},
        "in_flight": "wait",
        "wait_timeout": "30s",
    }))
}

/// A listener with the smallest buffers. `body_way` says how a body gets to the filter.
fn small(name: &str, plugin: &Value, body_way: BodyWay) -> ListenerSpec {
    ListenerSpec {
        per_connection_buffer_limit_bytes: Some(SMALL_BUFFER),
        hcm_patch: json!({"http2_protocol_options": {"initial_stream_window_size": SMALL_WINDOW}}),
        ..ListenerSpec::new(
            name,
            Some(FilterSpec {
                body_way,
                ..FilterSpec::new("idempotency", plugin.clone())
            }),
        )
    }
}

/// Returns a body in which a lost or moved part shows: its pattern's length is a prime.
fn content(length: usize) -> Vec<u8> {
    const PATTERN_BYTES: usize = 100_003;

    let mut bytes = Rng::new(1)
        .bytes(PATTERN_BYTES)
        .repeat(length / PATTERN_BYTES + 1);
    bytes.truncate(length);
    bytes
}

/// One listener, and the client's way to send a body to it.
#[derive(Debug, Clone, Copy)]
struct Case {
    listener: &'static str,
    protocol: Protocol,
    is_chunked: bool,
    length: usize,
    /// What Envoy may read of a request that waits.
    most_read: usize,
}

impl Case {
    async fn stat(self, envoy: &Envoy, name: &str) -> u64 {
        envoy
            .stat(&format!("http.{}.downstream_{name}", self.listener))
            .await
    }

    /// Waits until Envoy's count of pauses in reading has risen above `pauses`.
    async fn wait_for_pause(self, envoy: &Envoy, pauses: u64) {
        let paused = async || self.stat(envoy, "flow_control_paused_reading_total").await > pauses;
        eventually(&format!("{self:?}: Envoy stops reading"), paused).await;
    }

    /// An upload waits for an earlier attempt, runs when that has failed, and is replayed to a
    /// client that is still sending.
    async fn check(self, envoy: &Envoy, service: &FakeService) {
        let key = unique_key();
        let path = format!("/{key}");
        let addr = envoy.addr_of(self.listener);
        let body = content(self.length);
        let barrier = Barrier::new();
        service.on(
            &path,
            Behaviour::first_waits_and_gets(&barrier, || Reply::status(503)),
        );

        // An earlier attempt without a body holds the key. Its 503 will release it.
        let head = Request::post(&path).key(&key);
        let earlier = Client::connect(addr, self.protocol)
            .await
            .start(&head)
            .await
            .unwrap();
        barrier.wait_arrived(1, PATIENCE).await;

        // The upload waits behind that attempt, and Envoy reads only a part of it meanwhile.
        // The size of the chunks is arbitrary, and no multiple of a buffer.
        let upload = if self.is_chunked {
            head.body(&body).chunked(&[70_001])
        } else {
            head.body(&body)
        };
        let upload = upload.header("expect", "100-continue");
        let read_before = self.stat(envoy, "cx_rx_bytes_total").await;
        let pauses = self.stat(envoy, "flow_control_paused_reading_total").await;
        let (answer, ()) = tokio::join!(send_once(addr, self.protocol, &upload), async {
            self.wait_for_pause(envoy, pauses).await;
            let read = self.stat(envoy, "cx_rx_bytes_total").await - read_before;
            assert!(
                read <= self.most_read as u64,
                "{self:?}: Envoy has read {read} bytes"
            );
            assert_eq!(service.executions_of(&key), 1, "{self:?}");
            barrier.open();
            assert_eq!(earlier.finish().await.unwrap().status, 503);
        });
        let answer = answer.unwrap();
        assert!(answer.ran(), "{self:?}: {answer:?}");

        // A retry is replayed. The service has got the earlier attempt, and the whole upload once.
        let retry = send_once(addr, self.protocol, &upload).await.unwrap();
        assert!(retry.replays(&answer), "{self:?}: {retry:?}");
        let whole = service.executions(|seen| seen.path == path && seen.body == body);
        assert_eq!((whole, service.executions_of(&key)), (1, 2), "{self:?}");
    }
}

/// The deadline ends an unfinished upload, but not an earlier one that is complete and waits for
/// the service.
async fn check_deadline(envoy: &Envoy, service: &FakeService) {
    let (key, barrier, addr) = (unique_key(), Barrier::new(), envoy.addr_of("deadline"));
    let path = format!("/{key}");
    service.on(
        &path,
        Behaviour::first_waits_and_gets(&barrier, || Reply::status(201)),
    );

    let mut complete = H1::connect(addr).await.unwrap();
    complete
        .write_request(&Request::post(&path).key(&key).body("whole"))
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    // This upload lacks its last byte.
    let bytes = client::h1::encode(&Request::post("/late").key(unique_key()).body("part"));
    let mut late = H1::connect(addr).await.unwrap();
    late.write_raw(&bytes[..bytes.len() - 1]).await.unwrap();
    assert_eq!(
        late.read_response().await.unwrap().kind(),
        refusal(504, "failed")
    );

    barrier.open();
    assert_eq!(
        (
            complete.read_response().await.unwrap().status,
            service.executions_of(&key)
        ),
        (201, 1)
    );
}

/// Starts Envoy with the `LISTENERS`, and with the listener `deadline`, whose rule allows an upload
/// 500 ms.
async fn start_envoy(store: Store, redis: &Redis, service: &FakeService) -> Envoy {
    let mut builder = Envoy::builder().workers(1).service_addr(service.addr());
    let mut plugin = plugin();
    if store == Store::Redis {
        plugin = on_redis(plugin, Pace::PATIENT);
        builder = linked(builder, redis.addr(), Pace::PATIENT);
    }

    let builder = builder.listener(small("small", &plugin, BodyWay::Envoy));
    let mut with_deadline = plugin.clone();
    with_deadline["rules"][0]["body_deadline"] = json!("500ms");
    let builder = builder.listener(small("deadline", &with_deadline, BodyWay::Envoy));
    builder
        .listener(small("mesh", &plugin, BodyWay::Reader))
        .plugin(plugin)
        .start()
        .await
}

/// The length of a body, and the most that Envoy may read of it while it waits.
struct Sizes {
    length: usize,
    most_read: usize,
}

struct Uploads {
    listener: &'static str,
    http1: Sizes,
    http2: Sizes,
}

/// Each body is far longer than what the listener's buffers hold.
const SMALL_SIZES: Sizes = Sizes {
    length: 2 * MIB,
    most_read: MIB / 4,
};
const LISTENERS: [Uploads; 3] = [
    Uploads {
        listener: "main",
        // Envoy's default buffer has 1 MiB.
        http1: Sizes {
            length: 26 * MIB,
            most_read: 3 * MIB,
        },
        // The default window is 16 MiB, and a client may send a second one after Envoy has paused.
        http2: Sizes {
            length: 40 * MIB,
            most_read: 33 * MIB,
        },
    },
    Uploads {
        listener: "small",
        http1: SMALL_SIZES,
        http2: SMALL_SIZES,
    },
    Uploads {
        listener: "mesh",
        http1: SMALL_SIZES,
        http2: SMALL_SIZES,
    },
];

/// Checks an upload on each protocol, with a declared length and in chunks.
async fn check_uploads(envoy: &Envoy, service: &FakeService, uploads: Uploads) {
    let Uploads {
        listener,
        http1,
        http2,
    } = uploads;
    for (protocol, Sizes { length, most_read }) in
        [(Protocol::Http1, http1), (Protocol::Http2, http2)]
    {
        for is_chunked in [false, true] {
            let case = Case {
                listener,
                protocol,
                is_chunked,
                length,
                most_read,
            };
            case.check(envoy, service).await;
        }
    }
}

/// The check of the deadline is here too, so that it needs no Envoy and Redis of its own.
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_waits_outside_envoy_and_then_reaches_the_service_whole() {
    all_at_once(Store::EACH.map(async |store| {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        let envoy = start_envoy(store, &redis, &service).await;

        all_at_once(LISTENERS.map(|listener| check_uploads(&envoy, &service, listener))).await;
        check_deadline(&envoy, &service).await;
        envoy.assert_sound().await;
    }))
    .await;
}

/// `HOST=native` skips these tests. With the native module:
///
/// - A reply doesn't wait for the end of an upload.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_client_that_reads_only_after_its_upload_gets_the_replay() {
        let service = FakeService::start().await;
        let builder = Envoy::builder().workers(1).service_addr(service.addr());
        let envoy = builder
            .listener(small("small", &plugin(), BodyWay::Envoy))
            .plugin(plugin())
            .start()
            .await;
        let addr = envoy.addr_of("small");

        // On HTTP/1.1 the body exceeds the sockets' buffers, and on HTTP/2 the stream's window.
        for (protocol, length) in Protocol::BOTH.into_iter().zip([20 * MIB, MIB]) {
            let key = unique_key();
            let head = Request::post("/upload").key(&key);
            let first = send_once(addr, protocol, &head).await.unwrap();
            let upload = head.body(content(length));

            // The client reads nothing until it has sent everything. Only an upload that took too
            // long may fail, and is then tried again.
            eventually(
                &format!("{protocol:?}: an upload is fast enough for its replay"),
                async || {
                    let began = Instant::now();
                    let answer = async {
                        Client::connect(addr, protocol)
                            .await
                            .start(&upload)
                            .await?
                            .finish()
                            .await
                    }
                    .await;
                    assert!(
                        answer.is_ok() || began.elapsed() >= MAX_SILENCE,
                        "{protocol:?}: {answer:?}"
                    );
                    answer
                        .inspect(|answer| {
                            assert!(answer.replays(&first), "{protocol:?}: {answer:?}")
                        })
                        .is_ok()
                },
            )
            .await;

            assert_eq!(service.executions_of(&key), 1);
        }
    }
}
