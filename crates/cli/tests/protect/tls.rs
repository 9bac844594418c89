//! If `protect` reaches a Redis with TLS, Envoy reaches it too.

use testkit::cli::Cli;
use testkit::{FakeService, Redis, Tls, assert_runs_once, exit};

use super::Folder;

const LOOPBACK: &str = "IP:127.0.0.1";

#[tokio::test(flavor = "multi_thread")]
async fn envoy_connects_with_only_tls_1_3_and_with_a_p384_key() {
    for (curve, protocol) in [("P-256", "TLSv1.3"), ("P-384", "TLSv1.2")] {
        let tls = Tls::on_curve(LOOPBACK, curve);
        let mut arguments = tls.arguments();
        arguments.extend(["--tls-protocols", protocol]);
        let _redis = Redis::start_with(&arguments).await;
        let folder = Folder::new(&[
            &format!("store: rediss://{}", tls.addr()),
            &format!("redis_ca: {}", tls.certificate()),
        ]);
        folder.run("protect").expect(0, "wrote protected.yaml");

        let service = FakeService::start().await;
        let envoy = folder.start_envoy(&service).await;

        assert_runs_once(&envoy, &service, "/payments").await;
    }
}

/// Envoy ignores `SSL_CERT_FILE`, so it would refuse this certificate.
#[tokio::test]
async fn protect_trusts_only_the_ca_file_that_envoy_gets() {
    let tls = Tls::new(LOOPBACK);
    let _redis = Redis::start_with(&tls.arguments()).await;
    let folder = Folder::new(&[&format!("store: rediss://{}", tls.addr())]);

    Cli::new(&["protect"])
        .current_dir(folder.0.path())
        .env("SSL_CERT_FILE", tls.certificate())
        .run()
        .expect(exit::UNREACHABLE, "certificate");
}
