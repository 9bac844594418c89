//! Each of Envoy's common filters in front of the module and behind it, compared with the same
//! chain without the module.
//!
//! Each neighbouring filter gets a pair of listeners: one with the module, and one without. A
//! client must get the same response from both, and with the module its retry must get the replay.

mod filters;
mod processor;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use self::filters::{AUTHORIZER, DELAYING, PROCESSOR};
use testkit::envoy::config::{cluster, grpc_lua};
use testkit::*;

/// The least that Envoy recommends for a connection.
const SMALL_BUFFER: u32 = 32 << 10;
/// The least that HTTP/2 allows for a stream.
const SMALL_WINDOW: u32 = 65_535;
const REFUSAL: &str = "x-idempotency-refusal";
const LARGE: usize = 100_000;
const EXECUTIONS: [&str; 3] = ["inline", "detached", "detached_direct"];
/// How long a client waits. If a filter loses the end of a response, this time runs out.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The service's responses, by the last part of their path.
fn responses() -> Vec<(&'static str, Reply)> {
    let json = |size: usize| {
        Reply::status(201)
            .header("content-type", "application/json")
            .chunk(format!("{:?}", "a".repeat(size)))
    };
    let events = Reply::status(200)
        .header("content-type", "text/event-stream")
        .no_content_length();
    vec![
        ("plain", json(100)),
        ("empty", Reply::status(204)),
        ("trailers", json(100).trailer("x-sum", "1")),
        ("large-trailers", json(LARGE).trailer("x-sum", "1")),
        ("only-trailers", Reply::status(201).trailer("x-sum", "1")),
        ("grpc", Reply::grpc_ok("paid").trailer("x-sum", "1")),
        (
            "large-grpc",
            Reply::grpc_ok(vec![7; LARGE]).trailer("x-sum", "1"),
        ),
        (
            "events",
            events.chunk("data: a\n\n").chunk("data: [DONE]\n\n"),
        ),
    ]
}

/// A rule for each kind of execution, below `/inline/`, `/detached/` and `/detached_direct/`.
fn plugin(commit: &str) -> Value {
    let rules = EXECUTIONS.map(|execution| {
        let mut rule = rule_for(
            execution,
            json!({"execution": execution, "grpc": "protect"}),
        );
        rule["match"]["path"]["prefix"] = json!(format!("/{execution}/"));
        if execution == "inline" {
            rule["commit"] = json!(commit);
            rule["event_streams"] = json!({"last_event": "data: [DONE]"});
        } else {
            rule["execute_timeout"] = json!("30s");
        }
        rule
    });

    let limits = json!({"detached_bytes": 1 << 29});
    json!({"store": {"shared_data": {}}, "execute_cluster": "idempotency-execute", "limits": limits, "rules": rules})
}

/// What varies around a neighbour.
#[derive(Clone, Copy, Debug)]
struct Setting {
    /// Whether the neighbour stands between the module and the router.
    is_behind: bool,
    has_small_buffers: bool,
    /// Whether Envoy holds the request for the module, or a body reader does.
    body_way: BodyWay,
    /// The embedded store answers at once. With Redis, the module must pause the request and the
    /// response until Redis has answered.
    store: Store,
}

/// A listener with the module, and one without it.
struct Chain {
    label: String,
    with: ListenerSpec,
    without: ListenerSpec,
    /// Whether a `detached_direct` response with trailers may lose its body, as
    /// docs/reference/limits.md states for a streaming `ext_proc` in front on Envoy 1.37 and 1.38.
    may_lose_direct_body: bool,
}

impl Chain {
    fn new(name: &str, neighbour: &Value, setting: Setting) -> Self {
        let Setting {
            is_behind,
            has_small_buffers,
            body_way,
            store,
        } = setting;
        let label = format!("{name} {setting:?}");
        let may_lose_direct_body = name == "ext_proc_streamed"
            && !is_behind
            && matches!(envoy::binary_version(), [_, 37 | 38, _]);
        let plugin = match store {
            Store::SharedData => plugin("before_response_end"),
            Store::Redis if !is_behind && DELAYING.contains(&name) => {
                on_redis(plugin("after_response"), Pace::PATIENT)
            }
            Store::Redis => on_redis(plugin("before_response_end"), Pace::PATIENT),
        };

        let name = format!("{name}-{is_behind}-{has_small_buffers}-{store:?}");
        let mut without = ListenerSpec::new(&format!("{name}-without"), None);
        without.hcm_patch = json!({"http_protocol_options": {"enable_trailers": true}});
        if has_small_buffers {
            without.per_connection_buffer_limit_bytes = Some(SMALL_BUFFER);
            without.hcm_patch["http2_protocol_options"] =
                json!({"initial_stream_window_size": SMALL_WINDOW});
        }
        let side = if is_behind {
            &mut without.filters_after
        } else {
            &mut without.filters_before
        };
        side.push(neighbour.clone());

        let filter = FilterSpec {
            body_way,
            ..FilterSpec::new("idempotency", plugin)
        };
        let mut with = ListenerSpec {
            name,
            filter: Some(filter),
            ..without.clone()
        };
        // The module needs this Lua filter for gRPC. It comes last, so a neighbour behind the
        // module stands between the two.
        with.filters_after.push(grpc_lua());

        Self {
            label,
            with,
            without,
            may_lose_direct_body,
        }
    }
}

/// What a client makes of a response.
#[derive(PartialEq)]
struct Content {
    status: u16,
    content_type: Option<String>,
    body: Vec<u8>,
    /// The values of `x-sum` and `grpc-status`.
    trailers: [Option<String>; 2],
}

impl Content {
    fn from_response(response: &Response) -> Self {
        const GZIP_HEADER_BYTES: usize = 10;
        // A compressed body is compared unpacked.
        let body = match response.header("content-encoding") {
            Some(_) => miniz_oxide::inflate::decompress_to_vec(
                response.body.get(GZIP_HEADER_BYTES..).unwrap_or_default(),
            )
            .unwrap_or_else(|_| b"no gzip".to_vec()),
            None => response.body.clone(),
        };
        let trailers =
            ["x-sum", "grpc-status"].map(|name| response.trailer(name).map(str::to_owned));
        let content_type = response.header("content-type").map(str::to_owned);
        Self {
            status: response.status,
            content_type,
            body,
            trailers,
        }
    }
}

impl std::fmt::Debug for Content {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            status,
            content_type,
            body,
            trailers,
        } = self;
        write!(
            formatter,
            "{status} with {} bytes of {content_type:?} and {trailers:?}",
            body.len()
        )
    }
}

async fn send(addr: SocketAddr, proto: Protocol, request: &Request) -> Result<Response, String> {
    let answer = async {
        Client::try_connect(addr, proto)
            .await?
            .send_within(request, TIMEOUT)
            .await
    };
    answer.await.map_err(|error| format!("{error:?}"))
}

/// Some responses reach the client before their record is written, so an early retry can get 409.
async fn retry_while_in_flight(
    addr: SocketAddr,
    proto: Protocol,
    request: &Request,
) -> Result<Response, String> {
    let deadline = Instant::now() + TIMEOUT;
    let mut retry = send(addr, proto, request).await;
    while retry
        .as_ref()
        .is_ok_and(|response| response.header(REFUSAL) == Some("in-flight"))
        && Instant::now() < deadline
    {
        retry = send(addr, proto, request).await;
    }

    retry
}

/// A comparison that has found no fault of the module.
enum Verdict {
    SameWithTheModule,
    /// The neighbour alone already breaks the response, so there is nothing to compare.
    FailsWithoutTheModule,
}

/// Sends a request to both listeners of a chain, and retries it on the one with the module. An
/// error says what the module did wrong.
async fn compare(
    [with, without]: [SocketAddr; 2],
    service: &FakeService,
    proto: Protocol,
    path: &str,
) -> Result<Verdict, String> {
    let request = if path.ends_with("grpc") {
        Request::grpc(path, "pay")
    } else {
        Request::post(path).body("amount=1")
    };
    let request = request.header("accept-encoding", "gzip");

    let expected = send(without, proto, &request)
        .await
        .map(|response| Content::from_response(&response));

    let key = unique_key();
    let request = request.key(&key);
    let first = send(with, proto, &request).await;
    let retry = retry_while_in_flight(with, proto, &request).await;

    let runs = service.executions_of(&key);
    if runs != 1 {
        return Err(format!("it ran {runs} times"));
    }

    // A neighbour that buffers fails by itself if a response exceeds its buffer.
    let is_passed = |content: &Content| {
        let [_, grpc_status] = &content.trailers;
        content.status < 300 && grpc_status.as_deref().is_none_or(|code| code == "0")
    };
    let Some(expected) = expected.ok().filter(is_passed) else {
        return Ok(Verdict::FailsWithoutTheModule);
    };

    let (first, retry) = (
        first.map_err(|error| format!("first: {error}"))?,
        retry.map_err(|error| format!("retry: {error}"))?,
    );
    if Content::from_response(&first) != expected {
        return Err(format!(
            "the first client got {:?}, not {expected:?}",
            Content::from_response(&first)
        ));
    }

    // Envoy can't replay trailers without a body, and only the inline rule keeps event streams.
    let is_never_kept = path.ends_with("only-trailers")
        || (path.ends_with("events") && !path.starts_with("/inline"));
    let is_refused = retry.header(REFUSAL) == Some("response-not-kept");
    if (retry.is_replay() && Content::from_response(&retry) == expected)
        || (is_refused && is_never_kept)
    {
        return Ok(Verdict::SameWithTheModule);
    }
    Err(format!(
        "the retry got {:?}, not {expected:?}",
        Content::from_response(&retry)
    ))
}

/// Returns a path for each kind of execution and of response, and lets the service answer it. Each
/// kind meets both protocols.
fn cases(service: &FakeService) -> Vec<(Protocol, String)> {
    let mut cases = Vec::new();
    for (row, execution) in EXECUTIONS.iter().enumerate() {
        for (column, (name, reply)) in responses().into_iter().enumerate() {
            let path = format!("/{execution}/{name}");
            service.respond(&path, reply);
            // The protocol alternates from one response to the next, and from one execution to the
            // next. gRPC needs HTTP/2.
            let is_http2 = name.ends_with("grpc") || (row + column) % 2 == 0;
            cases.push((
                if is_http2 {
                    Protocol::Http2
                } else {
                    Protocol::Http1
                },
                path,
            ));
        }
    }
    cases
}

/// Runs all cases through each chain, in one Envoy.
async fn check(chains: Vec<Chain>) {
    let (service, authorizer, redis) =
        tokio::join!(FakeService::start(), FakeService::start(), Redis::start());
    let (processor, cases) = (processor::start(), cases(&service));

    let builder = linked(Envoy::builder(), redis.addr(), Pace::PATIENT)
        .workers(1)
        .without_filter()
        .service_addr(service.addr())
        .service_http2(true)
        .extra_cluster(cluster(AUTHORIZER, authorizer.addr(), false))
        .extra_cluster(cluster(PROCESSOR, processor.addr, true));
    let listeners = chains
        .iter()
        .flat_map(|chain| [chain.with.clone(), chain.without.clone()]);
    let mut envoy = with_execution(
        listeners.fold(builder, envoy::Builder::listener),
        &default_routes(),
    )
    .start()
    .await;

    let mut tasks = JoinSet::new();
    for Chain {
        label,
        with,
        without,
        may_lose_direct_body,
    } in chains
    {
        let addrs = [&with, &without].map(|listener| envoy.addr_of(&listener.name));
        let (service, cases) = (service.clone(), cases.clone());
        tasks.spawn(async move {
            let mut faults = Vec::new();
            for (proto, path) in cases {
                let has_trailers = path.ends_with("trailers") || path.ends_with("grpc");
                if may_lose_direct_body && has_trailers && path.starts_with("/detached_direct/") {
                    println!("left out on this Envoy: {label} {path}");
                    continue;
                }

                // Only a large response in small buffers may fail without the module.
                let may_overflow =
                    path.contains("large") && with.per_connection_buffer_limit_bytes.is_some();
                let fault = match compare(addrs, &service, proto, &path).await {
                    Ok(Verdict::SameWithTheModule) => continue,
                    Ok(Verdict::FailsWithoutTheModule) if may_overflow => continue,
                    Ok(Verdict::FailsWithoutTheModule) => "it fails without the module".to_owned(),
                    Err(fault) => fault,
                };
                faults.push(format!("{label} {proto:?} {path}: {fault}"));
            }
            faults
        });
    }

    let faults = tasks.join_all().await.concat();
    assert!(
        envoy.is_running() && !envoy.has_trapped(),
        "Envoy or its VM has crashed"
    );
    assert!(
        faults.is_empty(),
        "{} faults:\n{}",
        faults.len(),
        faults.join("\n")
    );
    envoy.assert_sound().await;
}

/// Each neighbour is tested in four chains: in front of the module and behind it, each with default
/// and with small buffers.
#[tokio::test(flavor = "multi_thread")]
async fn no_neighbour_changes_what_clients_get_or_how_often_the_service_runs() {
    // Older versions of Envoy have a bug with a full-duplex `ext_proc` in front of another filter.
    let [_, minor, patch] = envoy::binary_version();
    let takes_duplex_in_front = matches!(
        (minor, patch),
        (37, 6..) | (38, 4..) | (39, 1..) | (40.., _)
    );

    let mut chains = Vec::new();
    for (at, (name, neighbour)) in filters::all().iter().enumerate() {
        for (is_behind, has_small_buffers) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            if *name == "ext_proc_duplex" && !is_behind && !takes_duplex_in_front {
                println!("no full-duplex ext_proc in front: this Envoy has the bug envoy#45355");
                continue;
            }

            // All combinations would take sixteen chains. Instead, the two chains of each place
            // differ in both the store and the `BodyWay`, and the next neighbour gets the opposite
            // choice.
            let is_odd = has_small_buffers ^ (at % 2 == 1);
            let body_way = if is_odd ^ is_behind {
                BodyWay::Reader
            } else {
                BodyWay::Envoy
            };
            let store = if is_odd {
                Store::Redis
            } else {
                Store::SharedData
            };

            let setting = Setting {
                is_behind,
                has_small_buffers,
                body_way,
                store,
            };
            chains.push(Chain::new(name, neighbour, setting));
        }
    }

    check(chains).await;
}

/// A filter that delays bodies could make a replay lose its body, or crash an Envoy with small
/// buffers. So it is tested with each store and each size of buffers.
#[tokio::test(flavor = "multi_thread")]
async fn a_filter_that_delays_bodies_behind_the_module_leaves_its_replies_whole() {
    let chains = Store::EACH.into_iter().flat_map(|store| {
        [false, true].map(|has_small_buffers| {
            let setting = Setting {
                is_behind: true,
                has_small_buffers,
                body_way: BodyWay::Envoy,
                store,
            };
            Chain::new("bandwidth_limit", &filters::bandwidth_limit(), setting)
        })
    });
    check(chains.collect()).await;
}
