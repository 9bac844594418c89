//! The command's clients take the self-signed certificate of docs/deploy/run.md, as curl and
//! redis-cli do.

use std::process::Command;

use testkit::cli::{Running, run, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{FakeService, Port, RedisServer, Tls, process};

struct Files {
    certificate: String,
    key: String,
}

/// OpenSSL marks such a certificate as a CA.
/// It is valid for the address 127.0.0.1 alone: `localhost` is only its common name, which doesn't
/// count.
fn self_signed(scratch: &Scratch) -> Files {
    let certificate = scratch.put("cert.pem", "");
    let key = scratch.put("key.pem", "");
    let options =
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1";

    process::run(Command::new("openssl").args(options.split(' ')).args([
        "-keyout",
        &key,
        "-out",
        &certificate,
    ]));
    Files { certificate, key }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_sends_requests_only_under_the_name_of_the_certificate() {
    let scratch = Scratch::new();
    let Files { certificate, key } = self_signed(&scratch);
    let service = FakeService::start().await;
    let options = [
        "--scope",
        "shared",
        "--tls-cert",
        &certificate,
        "--tls-key",
        &key,
    ];
    let running = Running::start(&url(&service), &options).await;
    let port = running.addr.port();

    // Without `--cacert`, or under another name, nothing is sent.
    for (target, says) in [
        (format!("https://127.0.0.1:{port}/"), "If it is self-signed"),
        (
            format!(
                "https://a.test:{port}/ --resolve a.test:{port}:127.0.0.1 --cacert {certificate}"
            ),
            "not valid for name",
        ),
    ] {
        run(&[
            "verify",
            "--yes",
            "--curl",
            &format!("curl {target} -d a=1"),
        ])
        .expect(exit::UNREACHABLE, says);
    }
    assert_eq!(service.requests().len(), 0);

    let curl = format!("curl https://127.0.0.1:{port}/ --cacert {certificate} -d a=1");
    run(&["verify", "--yes", "--curl", &curl]).expect(0, "");

    let first = &service.requests()[0];
    assert_eq!(
        service.executions_of(first.header("idempotency-key").unwrap()),
        1
    );
}

#[test]
fn redis_may_have_a_self_signed_certificate() {
    let scratch = Scratch::new();
    let Files { certificate, key } = self_signed(&scratch);
    let port = Port::new();
    let redis = RedisServer::start_with(&[
        "--tls-port",
        &port.number().to_string(),
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ]);
    // Stores one failed record, for `list` to find.
    redis.failed(1);

    let by_address = format!("rediss://{}", port.addr());
    run(&["list", "--redis", &by_address, "--redis-ca", &certificate]).expect(0, "failed");
    run(&["list", "--redis", &by_address])
        .expect(exit::UNREACHABLE, "trust that very file with --redis-ca");

    let by_name = format!("rediss://localhost:{}", port.number());
    run(&["list", "--redis", &by_name, "--redis-ca", &certificate])
        .expect(exit::UNREACHABLE, "for another name");
}

#[test]
fn an_unsupported_key_of_redis_is_named() {
    let tls = Tls::on_curve("IP:127.0.0.1", "P-521");
    let _redis = RedisServer::start_with(&tls.arguments());

    let address = format!("rediss://{}", tls.addr());
    run(&[
        "list",
        "--redis",
        &address,
        "--redis-ca",
        &tls.certificate(),
    ])
    .expect(exit::UNREACHABLE, "such as P-521");
}
