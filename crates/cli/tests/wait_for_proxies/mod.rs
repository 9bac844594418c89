//! `idempotency wait-for-proxies`, against servers that imitate a proxy's statistics.
//!
//! The Helm chart runs this command. It polls each proxy until all are ready, and exits with 1 if
//! its timeout ends first.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use testkit::cli::{Ended, run};
use testkit::exit;

/// The statistics of a ready proxy: it has the filter's metrics and a Wasm VM, and nothing warms up
/// or drains.
const READY: &str = "\
# TYPE idempotency_detached counter
idempotency_detached{} 0
envoy_wasm_envoy_wasm_runtime_null_active{} 4
envoy_wasm_envoy_wasm_runtime_v8_active{} 3
envoy_listener_manager_total_listeners_warming{} 0
envoy_listener_manager_total_listeners_draining{} 0
envoy_listener_manager_total_filter_chains_draining{} 0
";

struct Proxy {
    address: String,
    polls: Arc<AtomicUsize>,
}

impl Proxy {
    /// Answers each poll with the next of `bodies`, and then repeats the last.
    fn serve(status: u16, bodies: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let bodies: Vec<String> = bodies.iter().map(ToString::to_string).collect();
        let polls = Arc::new(AtomicUsize::new(0));

        let counter = polls.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
                head.find(String::is_empty);

                let poll = counter.fetch_add(1, Ordering::SeqCst);
                let body = &bodies[poll.min(bodies.len() - 1)];
                let length = body.len();
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
                );
            }
        });

        Self { address, polls }
    }
}

fn wait(timeout: &str, hosts: &[&str]) -> Ended {
    let flags = ["wait-for-proxies", "--interval=20ms", "--timeout", timeout];
    run(&[&flags, hosts].concat())
}

#[test]
fn the_wait_ends_once_every_proxy_is_ready_twice_in_a_row() {
    let draining = READY.replace("chains_draining{} 0", "chains_draining{} 1");
    let early = Proxy::serve(200, &[READY]);

    // This proxy is ready at the second poll, but not at the third. So the fourth and the fifth are
    // the first two consecutive polls at which it is ready.
    let late = Proxy::serve(200, &["", READY, &draining, READY]);

    wait("60s", &[&early.address, &late.address]).expect(0, &late.address);
    assert_eq!(late.polls.load(Ordering::SeqCst), 5);
}

#[test]
fn the_wait_fails_while_a_listener_lacks_its_backstop() {
    // The backstop refuses covered requests while our filter is missing. `--backstop` takes
    // a listener and the name in its backstop's metric. The proxy has only the metric of `first`.
    let body = format!("{READY}envoy_http_rbac_first_shadow_denied{{}} 0\n");
    let proxy = Proxy::serve(200, &[&body]);
    let http = "--backstop=default/eg/http=first";
    let https = "--backstop=default/eg/https=second";

    wait("60s", &[http, &proxy.address]).expect(0, &proxy.address);
    wait("1s", &[http, https, &proxy.address])
        .expect(exit::FINDINGS, "default/eg/https has no backstop");
}

#[test]
fn a_timeout_reports_what_each_proxy_lacks() {
    // 6 MiB of comment lines exceed the limit of 4 MiB.
    let oversized = format!("{READY}{}", "#\n".repeat(3 << 20));

    // Each row has a text of `READY`, its replacement, and the reason that the command gives.
    #[rustfmt::skip]
    let changes = [
        ("idempotency_detached{} 0", "", "it has no metrics"),
        ("v8_active{} 3", "v8_active{} 0", "it runs no Wasm VM"),
        ("warming{} 0", "warming{} 1", "a listener is still"),
        ("listeners_draining{} 0", "listeners_draining{} 1", "an earlier listener"),
        ("chains_draining{} 0", "chains_draining{} 2", "an earlier filter chain"),
        ("listeners_warming", "other", "it lacks"),
        ("listeners_draining", "other", "it lacks"),
        ("chains_draining", "other", "it lacks"),
        ("warming{} 0", "warming{} NaN", "it lacks"),
        (READY, &oversized, "its statistics can't be read (more than 4 MiB)"),
    ];
    let mut cases: Vec<_> = changes
        .iter()
        .map(|(from, to, reason)| (Proxy::serve(200, &[&READY.replace(from, to)]), *reason))
        .collect();
    cases.push((
        Proxy::serve(503, &[READY]),
        "its statistics can't be read (status 503)",
    ));

    // Each faulty proxy gets its own run, together with a ready one. The runs are parallel, because
    // each lasts until its timeout. `verify.waitSeconds` is the chart's setting for that timeout.
    let ready = Proxy::serve(200, &[READY]);
    std::thread::scope(|scope| {
        for (proxy, reason) in &cases {
            scope.spawn(|| {
                wait("3s", &[&ready.address, &proxy.address])
                    .expect(exit::FINDINGS, &format!("{}: {}", proxy.address, *reason))
                    .expect(exit::FINDINGS, &format!("{}: ready", ready.address))
                    .expect(exit::FINDINGS, "verify.waitSeconds");
            });
        }
    });
}

#[test]
fn the_wait_fails_if_no_proxy_is_found() {
    // An address without a port resolves to no proxy, and needs no DNS server.
    wait("1s", &["127.0.0.1"]).expect(exit::FINDINGS, "no proxy was found");
    wait("1s", &[]).expect(exit::USAGE, "HOST:PORT");
}

#[test]
fn a_proxy_that_never_answers_is_never_a_pass() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();

    // The command suggests a `NetworkPolicy` as the cause only if a poll had the time to time out.
    wait("100ms", &[&address]).expect(exit::FINDINGS, "no time for two polls");
    wait("8s", &[&address]).expect(exit::FINDINGS, "NetworkPolicy");
}

#[test]
fn the_subcommand_is_hidden_from_help_and_completions() {
    for arguments in [&["--help"][..], &["completions", "bash"]] {
        let ended = run(arguments).expect(0, "verify");
        assert!(!ended.out.contains("wait-for-proxies"), "{arguments:?}");
    }
}
