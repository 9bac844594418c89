//! Runs the how-to recipes exactly as the manual shows them.
//!
//! Unless a test sets another rule, one rule covers each POST, with `x-account-id` as its scope.

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto, ServiceDescriptorProto,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use testkit::envoy::config::repository;
use testkit::*;

/// The first YAML or JSON below a heading of these pages.
pub fn recipe(heading: &str, language: &str) -> Value {
    let read = |page| std::fs::read_to_string(repository().join(page)).unwrap();
    let text = [
        "docs/reference/run.md",
        "docs/guides/uploads.md",
        "docs/reference/limits.md",
    ]
    .map(read)
    .concat();
    let (_, text) = text.split_once(&format!("# {heading}\n")).unwrap();
    let code = text
        .split(&format!("```{language}\n"))
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    serde_saphyr::from_str(code).unwrap()
}

/// `payments.v1.Payments`, whose method `Create` takes and returns a `Payment {int32 amount = 1}`.
pub fn payments() -> FileDescriptorSet {
    let text = |text: &str| Some(text.to_owned());
    let amount = FieldDescriptorProto {
        name: text("amount"),
        number: Some(1),
        label: Some(Label::Optional.into()),
        r#type: Some(Type::Int32.into()),
        ..FieldDescriptorProto::default()
    };
    let payment = DescriptorProto {
        name: text("Payment"),
        field: vec![amount],
        ..DescriptorProto::default()
    };
    let create = MethodDescriptorProto {
        name: text("Create"),
        input_type: text(".payments.v1.Payment"),
        output_type: text(".payments.v1.Payment"),
        ..MethodDescriptorProto::default()
    };
    let service = ServiceDescriptorProto {
        name: text("Payments"),
        method: vec![create],
        ..ServiceDescriptorProto::default()
    };
    let file = FileDescriptorProto {
        name: text("payments.proto"),
        package: text("payments.v1"),
        message_type: vec![payment],
        service: vec![service],
        syntax: text("proto3"),
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transcoded_response_is_replayed() {
    const PATH: &str = "/payments.v1.Payments/Create";
    let service = FakeService::start().await;
    let descriptor = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&descriptor, payments().encode_to_vec()).unwrap();
    let mut filters = recipe("gRPC behind the JSON transcoder", "yaml");
    filters[0]["typed_config"]["proto_descriptor"] = json!(descriptor.path());
    let filters = filters.as_array().unwrap().clone();
    let envoy = Envoy::builder()
        .service_addr(service.addr())
        .service_http2(true)
        .filters_after(filters)
        .start()
        .await;

    // A message of two bytes: field 1 is 7.
    let frame = [0, 0, 0, 0, 2, 0x08, 7];
    // Each row has the service's gRPC status and reply, and the HTTP status and JSON that they
    // become.
    for (grpc_status, reply, status, json) in [
        ("0", Reply::ok(frame.to_vec()), 200, json!({"amount": 7})),
        (
            "5",
            Reply::status(200),
            404,
            json!({"code": 5, "message": "gone"}),
        ),
    ] {
        let reply = reply
            .header("content-type", "application/grpc")
            .trailer("grpc-status", grpc_status)
            .trailer("grpc-message", if status == 200 { "" } else { "gone" });
        service.respond(PATH, reply);

        for proto in Protocol::BOTH {
            let key = unique_key();
            let request = Request::post(PATH).key(&key).json(&json!({"amount": 7}));
            let first = ask(&envoy, proto, &request).await;
            assert_eq!(
                (first.status, first.json()),
                (status, json.clone()),
                "{first:?}"
            );

            let retry = ask(&envoy, proto, &request).await;
            assert!(retry.is_replay(), "{retry:?}");
            assert_eq!((retry.status, &retry.body), (status, &first.body));
            assert_eq!(service.executions_of(&key), 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_upload_is_known_by_its_digest() {
    let plugin = recipe("Protect large uploads", "json");
    let (envoy, service) = Envoy::builder().plugin(plugin).with_service().await;
    // The body has 12 MiB. The recipe compares the header `content-digest` instead of the body.
    let body = vec![b'x'; 12 << 20];

    for proto in Protocol::BOTH {
        let key = unique_key();
        let upload = |digest: &str| {
            Request::post("/uploads/1")
                .key(&key)
                .header("content-digest", digest)
                .body(&body)
        };

        let first = ask(&envoy, proto, &upload("sha-256=:YQ==:")).await;
        assert_eq!((first.status, first.is_replay()), (200, false), "{first:?}");
        assert!(service.requests().pop().unwrap().body == body);

        assert!(
            ask(&envoy, proto, &upload("sha-256=:YQ==:"))
                .await
                .is_replay()
        );

        let other = ask(&envoy, proto, &upload("sha-256=:Yg==:")).await;
        assert_eq!(other.kind(), refusal(422, "mismatch"));
        assert_eq!(service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_runs_after_a_402_or_419_that_the_rule_lists() {
    let plugin =
        testkit::plugin_with(json!({"release_statuses": [401, 402, 407, 419, 421, 425, 429, 501]}));
    let (envoy, service) = Envoy::builder().plugin(plugin).with_service().await;

    let (key, request) = new_payment("/purchases");
    // One request is sent four times. 402 and 419 free its key, and 201 is stored. So the fourth
    // answer is a replay, and the runs stay at 3.
    for (status, runs) in [(402, 1), (419, 2), (201, 3), (201, 3)] {
        service.respond("/purchases", Reply::status(status));
        let answer = ask(&envoy, Protocol::Http1, &request).await;
        assert_eq!((answer.status, service.executions_of(&key)), (status, runs));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_routes_buffer_limit_admits_a_body_beyond_the_http2_window() {
    let mut routes = default_routes();
    routes.insert(0, json!({"match": {"path": "/raised"}, "route": {"cluster": "origin"}, "request_body_buffer_limit": 2 << 20}));
    let window = json!({"http2_protocol_options": {"initial_stream_window_size": 65_536}});
    let (envoy, service) = Envoy::builder()
        .routes(routes)
        .hcm_patch(window)
        .with_service()
        .await;

    // A body of 500,000 bytes exceeds the window. The route's limit admits it from Envoy 1.37 on.
    let runs_if_raised = usize::from(testkit::envoy::binary_version() >= [1, 37, 0]);
    for (path, runs) in [("/default", 0), ("/raised", runs_if_raised)] {
        let key = unique_key();
        let request = Request::post(path).key(&key).body(vec![b'x'; 500_000]);
        for _ in 0..2 {
            let answer = send_once(envoy.addr(), Protocol::Http2, &request).await;
            let is_served = answer.is_ok_and(|answer| answer.status == 200);
            assert_eq!(
                (is_served, service.executions_of(&key)),
                (runs == 1, runs),
                "{path}"
            );
        }
    }
}

/// Starts a service that answers the first request of each connection with 204, and closes the
/// connection when a second one arrives. The receiver gets one message for each execution.
async fn service_that_closes_reused_connections()
-> (std::net::SocketAddr, std::sync::mpsc::Receiver<()>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (executed, executions) = std::sync::mpsc::channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            executed.send(()).unwrap();
            stream
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                .await
                .unwrap();
            // The task ends at the next request's first byte, which closes the connection.
            tokio::spawn(async move { stream.read_u8().await });
        }
    });
    (addr, executions)
}

/// What becomes of two payments under one idle timeout of Envoy's connections to the service.
struct IdleCase {
    timeout: &'static str,
    /// How many idle connections Envoy closes between the two payments.
    closed: u64,
    /// The statuses of the second payment and of its retry.
    statuses: [u16; 2],
    /// The executions of both payments together.
    runs: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_timeout_keeps_requests_off_connections_that_the_service_closes() {
    let (addr, executions) = service_that_closes_reused_connections().await;
    let cases = [
        // The second payment takes the first one's connection, and fails.
        IdleCase {
            timeout: "3600s",
            closed: 0,
            statuses: [503, 424],
            runs: 1,
        },
        // With the recipe's own timeout, it gets a new connection.
        IdleCase {
            timeout: "1s",
            closed: 1,
            statuses: [204, 204],
            runs: 2,
        },
    ];

    for IdleCase {
        timeout,
        closed,
        statuses,
        runs,
    } in cases
    {
        let options = recipe("Connections to the service", "yaml")
            .to_string()
            .replace("1s", timeout);
        let builder = Envoy::builder()
            .workers(1)
            .cluster_patch(options.parse().unwrap());
        let envoy = builder.service_addr(addr).start().await;
        let send = async |key| {
            ask(&envoy, Protocol::Http1, &Request::post("/pay").key(key))
                .await
                .status
        };

        assert_eq!(send("first").await, 204);
        envoy
            .wait_stat("cluster.origin.upstream_cx_idle_timeout", closed, PATIENCE)
            .await;

        let answers = [send("second").await, send("second").await];
        assert_eq!(
            (answers, executions.try_iter().count()),
            (statuses, runs),
            "{timeout}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_behind_the_filter_counts_new_keys_only() {
    /// The recipe's limit for one caller, in a minute.
    const NEW_KEYS: usize = 100;
    let filters = recipe("Limit new keys", "yaml").as_array().unwrap().clone();
    let (envoy, service) = Envoy::builder().filters_after(filters).with_service().await;
    let mut client = Client::connect(envoy.addr(), Protocol::Http1).await;
    let pay = |account: &str, key: &str| {
        Request::post("/pay")
            .account(account)
            .key(key)
            .body("amount=1")
    };

    let keys: Vec<String> = (0..NEW_KEYS).map(|_| unique_key()).collect();
    // Each key is sent three times. The retries are replayed before the limit sees them.
    for is_retry in [false, true, true] {
        for key in &keys {
            let answer = client.send(&pay("alice", key)).await.unwrap();
            assert_eq!(
                (answer.status, answer.is_replay()),
                (200, is_retry),
                "{answer:?}"
            );
        }
    }

    // The limit has refilled a little meanwhile, so new keys are sent until one gets 429.
    let mut refused_key = unique_key();
    for more in 0.. {
        if client
            .send(&pay("alice", &refused_key))
            .await
            .unwrap()
            .status
            == 429
        {
            break;
        }
        assert!(more < NEW_KEYS, "there is no limit");
        refused_key = unique_key();
    }

    // Another caller has a limit of its own, and the refused key was released.
    assert_eq!(
        client
            .send(&pay("bob", &unique_key()))
            .await
            .unwrap()
            .status,
        200
    );
    assert_eq!(service.executions_of(&refused_key), 0);
    assert_eq!(
        envoy.metric("released.status").await + envoy.metric("released.not_sent").await,
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_can_come_from_the_filter_state_of_another_filter() {
    // This filter copies the header `x-call` into the filter state `call`.
    let filter = json!({"name": "state", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config",
        "on_request_headers": [{"object_key": "call", "factory_key": "envoy.string",
            "format_string": {"text_format_source": {"inline_string": "%REQ(x-call)%"}}}]}});
    let plugin = plugin_with(json!({"key": {"from": [{"property": ["filter_state", "call"]}]}}));
    let (envoy, service) = Envoy::builder()
        .plugin(plugin)
        .filters_before(vec![filter])
        .with_service()
        .await;

    for (call, is_replay) in [("a", false), ("a", true), ("b", false)] {
        let answer = ask(
            &envoy,
            Protocol::Http2,
            &Request::post("/pay").header("x-call", call),
        )
        .await;
        assert_eq!((answer.status, answer.is_replay()), (200, is_replay));
    }
    assert_eq!(service.requests().len(), 2);
}
