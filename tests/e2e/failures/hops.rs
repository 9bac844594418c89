//! Requests that are lost on their way to the service: in a second Envoy, or in the connection pool
//! of this one.
//!
//! The second Envoy is a sidecar without the filter, in front of the service. Its error says
//! whether the request may have run, and the filter must read that error in any format.

use serde_json::{Value, json};

use testkit::*;

/// An Envoy without the filter. The first part of a request's path chooses the format of its local
/// replies. A path that ends in `/closed` leads to a port where nothing listens.
async fn sidecar(service: &RawService, nowhere: &Port) -> Envoy {
    // The message comes only after several kilobytes of style sheet.
    let page = format!(
        "<html><style>{}</style><p>%LOCAL_REPLY_BODY%</p></html>",
        "p{margin:0}".repeat(500)
    );
    #[rustfmt::skip]
    let formats = [
        ("/json", json!({"json_format": {"code": "%RESPONSE_CODE%", "message": "%LOCAL_REPLY_BODY%"}})),
        ("/html", json!({"content_type": "text/html", "text_format_source": {"inline_string": page}})),
        ("/details", json!({"json_format": {"error": "%RESPONSE_CODE_DETAILS%"}})),
    ];
    let mappers = formats.map(|(prefix, format)| {
        let path = json!({"name": ":path", "string_match": {"prefix": prefix}});
        json!({"filter": {"header_filter": {"header": path}}, "body_format_override": format})
    });

    let compressor = json!({"name": "compressor", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor",
        "compressor_library": {"name": "gzip", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip",
        }},
    }});
    let closed =
        json!({"match": {"safe_regex": {"regex": ".*/closed"}}, "route": {"cluster": "closed"}});

    Envoy::builder()
        .without_filter()
        .service_addr(service.addr())
        .routes([vec![closed], default_routes()].concat())
        .extra_cluster(envoy::config::cluster("closed", nowhere.addr(), false))
        .filters_before(vec![compressor])
        .hcm_patch(json!({"local_reply_config": {"mappers": mappers}}))
        .start()
        .await
}

/// The same rule, inline and detached.
fn plugins() -> [Value; 2] {
    [
        default_plugin(),
        crate::execution::detached::detached_plugin(json!({})),
    ]
}

/// The path that chooses the format of the sidecar's error, and the error's `content-encoding`.
type Format = (&'static str, Option<&'static str>);
const FORMATS: [Format; 4] = [
    ("/json", None),
    ("/html", None),
    ("/details", None),
    ("/json", Some("gzip")),
];

/// How the sidecar loses a request, and what follows from that.
struct Loss {
    /// The end of the request's path.
    suffix: &'static str,
    retry_status: u16,
    runs: usize,
}

const LOSSES: [Loss; 2] = [
    // The service has got the request, so the record is failed.
    Loss {
        suffix: "/lost",
        retry_status: 424,
        runs: 1,
    },
    // The connection is refused, so the key is released, and the retry meets the same error.
    Loss {
        suffix: "/closed",
        retry_status: 503,
        runs: 0,
    },
];

async fn assert_loss(
    envoy: &Envoy,
    service: &RawService,
    (format, encoding): Format,
    loss: Loss,
    what: &str,
) {
    let (key, request) = new_payment(&format!("{format}{}", loss.suffix));
    let request = request.header("accept-encoding", encoding.unwrap_or("identity"));

    // The sidecar's error has the chosen format, and is not Envoy's default plain text.
    let first = ask(envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (first.status, first.header("content-encoding")),
        (503, encoding),
        "{what}"
    );
    assert_ne!(first.header("content-type"), Some("text/plain"), "{what}");

    let (retry, _) = ask_until_decided(envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (retry.status, service.executions_of(&key)),
        (loss.retry_status, loss.runs),
        "{what}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_a_second_envoy_lost_runs_once_whatever_the_format_of_its_error() {
    // The service takes each request, and resets the connection.
    let (service, nowhere) = (
        RawService::start(RawReply::reset_before_response()).await,
        Port::new(),
    );
    let sidecar = sidecar(&service, &nowhere).await;

    for plugin in plugins() {
        let builder = Envoy::builder()
            .plugin(plugin.clone())
            .service_addr(sidecar.addr());
        let envoy = with_execution(builder, &default_routes()).start().await;
        let execution = &plugin["rules"][0]["execution"];
        for (format, encoding) in FORMATS {
            for loss in LOSSES {
                let what = format!("{format}{} {encoding:?} {execution}", loss.suffix);
                assert_loss(&envoy, &service, (format, encoding), loss, &what).await;
            }
        }

        // The filter has kept the key of each `/lost` request, one for each of the four formats.
        assert_eq!(envoy.metric("retained.intermediary").await, 4);
    }
}

/// Envoy reports the same timeout whether a request still waited for a connection or was sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_in_the_connection_pool_is_an_unknown_outcome() {
    let hasty =
        json!({"match": {"path": "/queued"}, "route": {"cluster": "origin", "timeout": "0.1s"}});
    let (envoy, service) = Envoy::builder()
        .workers(1)
        .routes([vec![hasty], default_routes()].concat())
        .cluster_patch(json!({"circuit_breakers": {"thresholds": [{"max_connections": 1}]}}))
        .with_service()
        .await;

    // The first payment has the only connection, so the second times out in the queue.
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/held").await;
    let (key, request) = new_payment("/queued");
    assert_eq!(ask(&envoy, Protocol::Http1, &request).await.status, 504);
    running.finish().await;

    // It never ran, but the filter can't know that.
    assert_eq!(
        ask(&envoy, Protocol::Http1, &request).await.kind(),
        refusal(424, "failed")
    );
    assert_eq!(
        (
            service.executions_of(&key),
            envoy.metric("retained.timeout").await
        ),
        (0, 1)
    );
}

/// A second Envoy whose authorization server is down during a payment, and back for its retry.
/// Returns the retry's status, and how often the service ran.
async fn retry_after_outage_of_authorization(settings: &Value) -> (u16, usize) {
    let (service, authorizer) = (FakeService::start().await, FakeService::start().await);
    let replies = vec![Reply::status(500), Reply::status(200)];
    authorizer.on("/pay", Behaviour::Sequence(replies));

    let mut ext_authz = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz",
        "http_service": {"server_uri": {"uri": "authorizer", "cluster": "authorizer", "timeout": "30s"}},
    });
    deep_merge(&mut ext_authz, settings);
    let second = Envoy::builder()
        .without_filter()
        .service_addr(service.addr())
        .extra_cluster(envoy::config::cluster(
            "authorizer",
            authorizer.addr(),
            false,
        ))
        .filters_before(vec![
            json!({"name": "ext_authz", "typed_config": ext_authz}),
        ])
        .start()
        .await;
    let envoy = Envoy::builder().service_addr(second.addr()).start().await;

    let (key, payment) = new_payment("/pay");
    ask(&envoy, Protocol::Http1, &payment).await;
    let (retry, _) = ask_until_decided(&envoy, Protocol::Http1, &payment).await;
    (retry.status, service.executions_of(&key))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manuals_status_for_an_error_of_ext_authz_lets_the_retry_pay() {
    assert_eq!(
        retry_after_outage_of_authorization(&json!({})).await,
        (403, 0)
    );

    let advised = files::yaml_after("docs/reference/proxies.md", "## Another Envoy");
    let advised = merge::parse_yaml(&advised);
    let ignores_the_setting = envoy::binary_version() == [1, 37, 0];
    let expected = if ignores_the_setting {
        (403, 0)
    } else {
        (200, 1)
    };
    assert_eq!(
        retry_after_outage_of_authorization(&advised).await,
        expected
    );
}
