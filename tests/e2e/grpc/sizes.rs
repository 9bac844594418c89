//! Replays with trailers reach the client whole at any size, and none can crash Envoy.
//!
//! Each listener has other buffers or other filters in front. The Wasm module needs a Lua filter
//! (`grpc_lua`) to give a gRPC replay its body, and asks for that with the header `MARKER`. The
//! service sends this header too, and no client may see it.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::envoy::config::lua;
use testkit::frames::{
    DATA, END_HEADERS, END_STREAM, HEADERS, NO_FLAGS, RST_STREAM, SETTINGS, frame,
};
use testkit::grpc::{PREFIX, refusal};
use testkit::{
    BodyWay, Envoy, FakeService, FilterSpec, H2, ListenerSpec, PATIENCE, Protocol, Reply, Request,
    Response, plugin_with, send_once,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const KIB: u32 = 1024;
/// The least that Envoy accepts.
const MIN_WINDOW: u32 = 64 * KIB - 1;
/// The largest body in these tests, in bytes.
const LARGEST: u32 = 3_000_000;
/// The size of the body that is replayed in bursts. It is odd, because Envoy 1.36 loses the
/// trailers of any response whose body ends exactly with the client's flow-control window.
const OF_A_BURST: u32 = 70_001;
const MARKER: &str = "x-idempotency-needs-body";

/// All listeners share one table.
fn plugin() -> Value {
    let mut plugin = plugin_with(
        json!({"grpc": "protect", "max_response_body_bytes": 2 * LARGEST, "control": {}}),
    );
    plugin["store"]["shared_data"] =
        json!({"namespace": "sizes", "max_records": 64, "max_bytes": 1 << 30});
    plugin
}

/// Envoy's buffer is `connection` bytes for HTTP/1.1, and `window` bytes for HTTP/2.
fn listener(name: &str, connection: u32, window: u32) -> ListenerSpec {
    ListenerSpec {
        grpc_lua: true,
        per_connection_buffer_limit_bytes: Some(connection),
        hcm_patch: json!({
            "http_protocol_options": {"enable_trailers": true},
            "http2_protocol_options": {"initial_stream_window_size": window},
        }),
        ..ListenerSpec::new(name, Some(FilterSpec::new("idempotency", plugin())))
    }
}

/// The listeners beside the main one.
fn listeners() -> [ListenerSpec; 8] {
    let mut reader = listener("reader", 32 * KIB, MIN_WINDOW);
    reader.filter_mut().body_way = BodyWay::Reader;

    // This filter holds the head and the body until it has seen the trailers.
    let mut buffered = listener("buffered", 2 * LARGEST, 2 * LARGEST);
    buffered.filters_before = vec![lua("function envoy_on_response(h) h:body() end")];
    // The same filter, with buffers that most bodies don't fit.
    let mut tight = listener("tight", 16 * KIB, MIN_WINDOW);
    tight.filters_before = buffered.filters_before.clone();

    // This one holds the head until a call of its own is answered.
    let mut paused = listener("paused", 16 * KIB, MIN_WINDOW);
    let call = r#"h:httpCall("origin", {[":method"] = "GET", [":path"] = "/", [":authority"] = "a"}, "", 60000)"#;
    paused.filters_before = vec![lua(&format!("function envoy_on_response(h) {call} end"))];

    // Envoy rewrites the body of each local reply here, and a replay is one.
    let mut formatted = listener("formatted", 16 * KIB, MIN_WINDOW);
    formatted.hcm_patch["local_reply_config"] =
        json!({"body_format": {"json_format": {"error": "%LOCAL_REPLY_BODY%"}}});

    // These two lack the Lua filter. The second translates gRPC-Web.
    let no_lua = ListenerSpec {
        grpc_lua: false,
        ..listener("no_lua", 16 * KIB, MIN_WINDOW)
    };
    let mut web = ListenerSpec {
        name: "web".to_owned(),
        ..no_lua.clone()
    };
    web.filters_before = vec![json!({
        "name": "envoy.filters.http.grpc_web",
        "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.grpc_web.v3.GrpcWeb"},
    })];

    [
        listener("large", 1024 * KIB, 1024 * KIB),
        reader,
        buffered,
        tight,
        paused,
        formatted,
        no_lua,
        web,
    ]
}

/// Starts the service, and an Envoy whose main listener has small buffers.
async fn start() -> (Envoy, FakeService) {
    let mut builder = Envoy::builder().workers(1).grpc().main(|main| {
        *main = listener(&main.name, 16 * KIB, MIN_WINDOW);
    });
    for listener in listeners() {
        builder = builder.listener(listener);
    }
    builder.with_service().await
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Grpc,
    Http,
}

/// The sizes of bodies: those around each limit of Envoy's buffers, and the extremes.
fn sizes() -> impl Iterator<Item = u32> {
    [16 * KIB, 32 * KIB, MIN_WINDOW, 1024 * KIB]
        .into_iter()
        .flat_map(|limit| limit - 1..=limit + 1)
        .chain([5, OF_A_BURST, LARGEST])
}

fn kinds_and_sizes() -> impl Iterator<Item = (Kind, u32)> {
    sizes().flat_map(|size| [(Kind::Grpc, size), (Kind::Http, size)])
}

/// A request that has run, and its response.
struct Case {
    request: Request,
    first: Response,
}

impl Case {
    /// Runs a request whose response has a body of `size` bytes, and two trailers.
    async fn run(envoy: &Envoy, service: &FakeService, kind: Kind, size: u32) -> Self {
        let is_grpc = kind == Kind::Grpc;
        let path = format!("/{}/{size}/", if is_grpc { "grpc" } else { "http" });
        // The bytes count from 0 to 250 again and again, so that a misplaced piece shows.
        let bytes = |size| (0..=250).collect::<Vec<u8>>().repeat(size / 251 + 1)[..size].to_vec();
        let (request, reply) = if is_grpc {
            (
                Request::grpc(&path, "pay"),
                Reply::grpc_ok(bytes(size as usize - PREFIX)),
            )
        } else {
            (
                Request::post(&path).body("pay"),
                Reply::ok(bytes(size as usize)).no_content_length(),
            )
        };
        service.respond(
            &path,
            reply
                .header(MARKER, "of the service")
                .trailer("x-sum", "1")
                .trailer("x-sum", "2"),
        );

        let request = request.key(testkit::unique_key());
        // The service's marker makes Lua buffer the response.
        let first = send_once(envoy.addr_of("buffered"), Protocol::Http2, &request)
            .await
            .unwrap();
        assert_eq!(
            (first.body.len(), first.header(MARKER)),
            (size as usize, None),
            "{path}"
        );
        Self { request, first }
    }

    /// Asserts that `retry` has the first response's body and trailers, and no header of the
    /// filter's own.
    fn assert_replay(&self, retry: &Response, listener_name: &str) {
        let is_whole = retry.replays(&self.first) && retry.trailers == self.first.trailers;
        let is_clean = [MARKER, "x-idempotency-refusal", "grpc-message"]
            .map(|name| retry.header(name))
            == [None; 3];
        let seen = (
            retry.status,
            retry.grpc_kind(),
            retry.body.len(),
            retry.trailer("x-sum"),
            is_clean,
        );
        assert!(
            is_whole && is_clean,
            "{} on {listener_name}: {seen:?}",
            self.request.path
        );
    }

    /// Sends a retry to `addr`, and asserts that it is replayed.
    async fn replay(&self, addr: SocketAddr, protocol: Protocol, listener_name: &str) {
        let listener_name = format!("{listener_name} over {protocol:?}");
        let retry = send_once(addr, protocol, &self.request).await;
        self.assert_replay(
            &retry.unwrap_or_else(|e| panic!("{} on {listener_name}: {e:?}", self.request.path)),
            &listener_name,
        );
    }

    /// Sends four retries that leave: after the head or within the body, by a reset or by closing
    /// the connection.
    async fn leave(&self, addr: SocketAddr) {
        for (reads_body, drops_connection) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let connection = H2::connect(addr).await.unwrap();
            let mut stream = connection.open(&self.request, false).await.unwrap();
            stream.send_rest(&self.request).await.unwrap();
            assert!(stream.head().await.unwrap().is_replay());
            if reads_body {
                stream.chunk().await.unwrap();
            }
            if drops_connection {
                connection.abort()
            } else {
                stream.reset()
            }
        }
    }

    /// Sends retries with their resets in one write, so that each is cancelled while its head is
    /// paused.
    async fn cancel_at_once(&self, envoy: &Envoy, count: u32) {
        const CANCEL: [u8; 4] = 8_u32.to_be_bytes();
        let Request {
            path,
            authority,
            headers,
            body,
            ..
        } = &self.request;
        let pseudo = [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", authority),
            (":path", path),
        ];
        let lines = pseudo
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let lines = lines.chain(headers.iter().map(|(name, value)| (&name[..], &value[..])));
        // HPACK literals.
        let head: Vec<u8> = lines
            .flat_map(|(name, value)| {
                [&[0, name.len() as u8], name, &[value.len() as u8], value].concat()
            })
            .collect();

        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        bytes.extend(frame(SETTINGS, NO_FLAGS, 0, &[]));
        // A client's streams have odd numbers.
        for stream in (0..count).map(|at| 2 * at + 1) {
            bytes.extend(frame(HEADERS, END_HEADERS, stream, &head));
            bytes.extend(frame(DATA, END_STREAM, stream, body));
            bytes.extend(frame(RST_STREAM, NO_FLAGS, stream, &CANCEL));
        }

        let replayed = envoy.metric("replayed").await;
        let mut connection = TcpStream::connect(envoy.addr()).await.unwrap();
        connection.write_all(&bytes).await.unwrap();
        envoy
            .wait_metric("replayed", replayed + u64::from(count), PATIENCE)
            .await;
    }

    /// Sends retries while Envoy is stopped, so that it finds them together. Every third one leaves
    /// after its head.
    async fn burst(&self, envoy: &Envoy, count: usize) {
        let connection = H2::connect(envoy.addr()).await.unwrap();
        self.assert_replay(
            &connection.send(&self.request).await.unwrap(),
            "a new connection",
        );

        let mut answers = JoinSet::new();
        envoy.pause();
        for at in 0..count {
            let mut stream = connection.open(&self.request, false).await.unwrap();
            stream.send_rest(&self.request).await.unwrap();
            answers.spawn(async move {
                stream.head().await.unwrap();
                if at % 3 == 0 {
                    None
                } else {
                    Some(stream.response().await.unwrap())
                }
            });
        }
        envoy.resume();

        let answers = tokio::time::timeout(PATIENCE, answers.join_all())
            .await
            .expect("all answers");
        answers
            .iter()
            .flatten()
            .for_each(|retry| self.assert_replay(retry, "a burst"));
    }
}

/// Behind `grpc_web`, the trailers are the body's last frame.
async fn assert_web_replay(envoy: &Envoy, case: &Case) {
    const TRAILERS_FLAG: u8 = 0x80;
    let request = case
        .request
        .clone()
        .without("content-type")
        .header("content-type", "application/grpc-web");
    let retry = send_once(envoy.addr_of("web"), Protocol::Http1, &request)
        .await
        .unwrap();

    let rest = retry
        .body
        .strip_prefix(case.first.body.as_slice())
        .expect("the messages");
    let trailers = String::from_utf8_lossy(&rest[PREFIX..]);
    assert!(
        retry.is_replay() && rest[0] == TRAILERS_FLAG && trailers.contains("grpc-status:0\r\n"),
        "{trailers}"
    );
    assert_eq!(retry.header(MARKER), None);
}

/// Without Lua, the Wasm module refuses the retry with status 6 (`ALREADY_EXISTS`), and logs why.
/// The native module needs no Lua, and replays.
async fn assert_fallback_without_lua(envoy: &Envoy, case: &Case) {
    if testkit::native::is_asked_for(0) {
        return case
            .replay(envoy.addr_of("no_lua"), Protocol::Http2, "no_lua")
            .await;
    }

    let replayed = envoy.metric("replayed").await;
    let retry = send_once(envoy.addr_of("no_lua"), Protocol::Http2, &case.request)
        .await
        .unwrap();
    assert_eq!(
        (retry.grpc_kind(), retry.header(MARKER)),
        (refusal(6, "response-not-kept"), None)
    );
    assert!(!retry.is_replay() && retry.body.is_empty());
    assert_eq!(
        (
            envoy.metric("replay_needs_lua").await,
            envoy.metric("replayed").await
        ),
        (1, replayed)
    );
    envoy
        .wait_log("the Lua filter for gRPC replays", PATIENCE)
        .await;
}

/// On `tight`, a filter buffers the response. If the body exceeds its buffer, Envoy may answer with
/// an error of its own. Any other answer must be a whole replay.
async fn assert_replay_on_tight_buffers(envoy: &Envoy, case: &Case, size: u32) {
    let retry = send_once(envoy.addr_of("tight"), Protocol::Http2, &case.request)
        .await
        .unwrap();
    if size <= MIN_WINDOW || retry.is_replay() {
        case.assert_replay(&retry, "tight");
    }
}

/// Asserts that the service has run this many keyed requests, and that Envoy is unharmed.
async fn assert_sound_after(executions: usize, envoy: &Envoy, service: &FakeService) {
    assert_eq!(service.executions(|seen| seen.key().is_some()), executions);
    assert!(!envoy.has_trapped());
    envoy.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replays_with_trailers_arrive_whole_around_each_limit_of_envoys_buffers() {
    let (envoy, service) = start().await;

    for (kind, size) in kinds_and_sizes() {
        let case = Case::run(&envoy, &service, kind, size).await;
        let mut listener_names = vec!["large", "reader", "buffered", "paused"];
        // `formatted` would rewrite the body of a plain HTTP replay, and `no_lua` can't give a gRPC
        // replay its body. So each kind is replayed on only one of the two.
        listener_names.push(match kind {
            Kind::Grpc => "formatted",
            Kind::Http => "no_lua",
        });
        for protocol in [Protocol::Http2, Protocol::Http1] {
            case.replay(envoy.addr(), protocol, "main").await;
            for listener_name in &listener_names {
                case.replay(envoy.addr_of(listener_name), protocol, listener_name)
                    .await;
            }
        }

        assert_replay_on_tight_buffers(&envoy, &case, size).await;

        if kind == Kind::Grpc {
            assert_web_replay(&envoy, &case).await;
        }
    }

    assert_sound_after(kinds_and_sizes().count(), &envoy, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_leave_during_a_replay_harm_neither_envoy_nor_other_replays() {
    let (envoy, service) = start().await;

    for (kind, size) in kinds_and_sizes() {
        let case = Case::run(&envoy, &service, kind, size).await;
        case.leave(envoy.addr()).await;
        case.cancel_at_once(&envoy, 2).await;
        if size == OF_A_BURST {
            case.cancel_at_once(&envoy, 100).await;
            case.burst(&envoy, 500).await;
        }
        case.replay(envoy.addr(), Protocol::Http2, "main").await;
    }

    assert_sound_after(kinds_and_sizes().count(), &envoy, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_lua_only_the_native_module_replays_a_large_grpc_response() {
    let (envoy, service) = start().await;

    let case = Case::run(&envoy, &service, Kind::Grpc, LARGEST).await;
    assert_fallback_without_lua(&envoy, &case).await;

    assert_sound_after(1, &envoy, &service).await;
}

/// A gRPC response that is one head has no body: its status and message are headers. The listener
/// `formatted` rewrites the replies that Envoy makes itself, and `large` does not.
#[tokio::test(flavor = "multi_thread")]
async fn local_reply_config_keeps_the_message_of_trailers_only_replays_and_refusals() {
    let (envoy, service) = start().await;

    // The service answers with a head alone, which has status 5 and no message.
    service.respond("/missing/", Reply::grpc().header("grpc-status", "5"));
    let key = testkit::unique_key();
    let send = async |listener_name, message| {
        let request = Request::grpc("/missing/", message).key(&key);
        send_once(envoy.addr_of(listener_name), Protocol::Http2, &request)
            .await
            .unwrap()
    };

    // The call runs through a plain listener. Its replay gains no message on the formatting one.
    send("large", "pay").await;
    let retry = send("formatted", "pay").await;
    assert_eq!(
        (
            retry.is_replay(),
            retry.grpc_status(),
            retry.header("grpc-message")
        ),
        (true, Some(5), None)
    );

    // Another message under the same key is refused, in the same words on both listeners.
    let (plain, formatted) = (
        send("large", "other").await,
        send("formatted", "other").await,
    );
    assert_eq!(formatted.header("x-idempotency-refusal"), Some("mismatch"));
    assert_eq!(
        formatted.header("grpc-message"),
        plain.header("grpc-message")
    );

    assert_sound_after(1, &envoy, &service).await;
}
