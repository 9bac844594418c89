//! How `verify` reaches a server: TLS, HTTP/2, redirects and proxies.
//!
//! No server here is protected, so a run that gets through fails the check `retry` after two
//! executions.

use serde_json::json;
use testkit::cli::Cli;
use testkit::verify::{Service, curl};
use testkit::{Envoy, FakeService, Reply, Tls, exit};

use super::command;

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_verified_and_each_request_has_its_own_connection() {
    let (service, tls) = (Service::start(command).await, Tls::new("DNS:localhost"));

    // One certificate serves as the server's, the client's and their authority.
    let (certificate, key) = (tls.certificate(), tls.key());
    let socket = json!({"name": "envoy.transport_sockets.tls", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
        "require_client_certificate": true,
        "common_tls_context": {
            "alpn_protocols": ["h2", "http/1.1"],
            "tls_certificates": [{"certificate_chain": {"filename": certificate}, "private_key": {"filename": key}}],
            "validation_context": {"trusted_ca": {"filename": certificate}},
        },
    }});

    // An Envoy ends TLS, and tells the service each request's connection in `x-connection`.
    let builder = Envoy::builder()
        .without_filter()
        .service_addr(service.service.addr())
        .main(|listener| {
            let mut chains =
                listener.to_json(service.service.addr(), "/dev/null".as_ref())["filter_chains"]
                    .take();
            chains[0]["transport_socket"] = socket;
            chains[0]["filters"][0]["typed_config"]["route_config"]["request_headers_to_add"] =
                json!([{"header": {"key": "x-connection", "value": "%CONNECTION_ID%"}}]);
            listener.listener_patch = json!({"filter_chains": chains});
        });
    let envoy = builder.start().await;

    let port = envoy.addr().port();
    let verify = |options: &str| {
        let route = format!("https://localhost:{port}/ --resolve localhost:{port}:127.0.0.1");
        service.verify(
            &format!("curl {route} -d a=1 --cert {certificate} --key {key} {options}"),
            &[],
        )
    };

    // With the right authority, the request and its retry arrive over HTTP/2, on two connections.
    verify(&format!("--cacert {certificate}"))
        .fails("retry", "HTTP/2")
        .ended(exit::FINDINGS, 2);
    let seen = service.service.requests();
    assert_ne!(
        seen[0].header("x-connection"),
        seen[1].header("x-connection")
    );

    // `-k` skips the check of the certificate, and the report names the other protocol.
    verify("-k --http1.1")
        .fails("retry", "HTTP/1.1")
        .ended(exit::FINDINGS, 2);

    // Under another authority, nothing is sent.
    let other = Tls::new("DNS:localhost");
    verify(&format!("--cacert {}", other.certificate()))
        .has("retry", "not-testable", "certificate")
        .ended(exit::UNREACHABLE, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_redirect_nor_the_environment_sends_the_request_elsewhere() {
    let (service, elsewhere) = (FakeService::start().await, FakeService::start().await);
    let url = format!("http://{}/", elsewhere.addr());
    service.respond("/", Reply::status(307).header("location", &url));

    // `elsewhere` is both the target of the redirect and the environment's proxy.
    let verify = |options: &str| {
        Cli::new(&[
            "verify",
            "--yes",
            "--curl",
            &format!("{} {options}", curl(service.addr(), "/")),
        ])
        .env("http_proxy", &url)
        .env("ALL_PROXY", &url)
        .env_remove("no_proxy")
        .env_remove("NO_PROXY")
        .run()
    };

    verify("-L --retry 3").expect(exit::FINDINGS, "No redirect is followed");
    assert_eq!(
        (service.requests().len(), elsewhere.requests().len()),
        (1, 0)
    );

    // Only a proxy that the command names gets the requests.
    verify(&format!("-x {url}")).expect(exit::FINDINGS, "ran again");
    assert_eq!(
        (service.requests().len(), elsewhere.requests().len()),
        (1, 2)
    );
}
