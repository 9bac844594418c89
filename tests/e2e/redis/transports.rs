//! Runs the store contract over every Redis transport, with the filter's commands and virtual time.
//!
//! The contract is the suite of cases that every store must pass. No filter runs here: the test
//! builds its commands, and sends them through Envoy's `redis_proxy` or an HTTP gateway. The
//! scripts read the time from a key that the test sets, so no case waits for a lease.

use std::borrow::Cow;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::Dialect;
use idempotency::store::redis::resp::{decode, encode_command};
use idempotency::store::redis::script::{Script, Scripts};
use idempotency::store::redis::{
    Answer, Command, Context, Operation, PendingCommand, SCRIPTS, Settled, gateway,
};
use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use serde_json::json;
use simulation::contract::suite;
use testkit::link::proxy_on_port;
use testkit::redis_cluster::{SHARDS, SLOTS, slot_of};
use testkit::redis_store::VIRTUAL_TIME;
use testkit::*;

const PREFIX: &str = "idem:";

/// The filter's scripts, changed to read the time from the key `{RECORD}clock`. The braces put that
/// key on the record's shard. Each script gets a hash that Redis doesn't know, so each operation is
/// sent twice: by hash, and then with the script's source.
fn on_virtual_time() -> Scripts {
    let clock = VIRTUAL_TIME
        .replace("'clock'", "'{' .. KEYS[1] .. '}clock'")
        .replace("'deadlines'", "'{' .. KEYS[1] .. '}deadlines'");
    let script = |script: Script| Script {
        source: Box::leak([clock.as_str(), script.source].concat().into_boxed_str()),
        sha1: "0000000000000000000000000000000000000000",
    };
    let Scripts {
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    } = SCRIPTS;
    Scripts {
        claim: script(claim),
        renew: script(renew),
        complete: script(complete),
        fail: script(fail),
        release: script(release),
        upload: script(upload),
        download: script(download),
        mark: script(mark),
        look_up: script(look_up),
    }
}

/// The transport to Redis.
#[derive(Clone, Copy)]
enum Transport {
    /// Envoy's `redis_proxy`.
    Proxy,
    Gateway(Dialect),
}

/// A worker whose operations are sent by hand.
struct ManualWorker {
    runtime: tokio::runtime::Handle,
    addr: SocketAddr,
    transport: Transport,
    context: Context,
    /// The worker's own time, which stands still.
    now: Timestamp,
    /// The time that the scripts see, in Unix milliseconds.
    clock: u64,
    /// The name of the record of each operation so far.
    keys: Vec<String>,
}

impl ManualWorker {
    fn new(addr: SocketAddr, transport: Transport) -> ManualWorker {
        ManualWorker {
            runtime: tokio::runtime::Handle::current(),
            addr,
            transport,
            context: Context::new(PREFIX.to_owned(), on_virtual_time(), PATIENCE),
            now: Timestamp::from_millis(1_000),
            clock: 1_790_000_000_123,
            keys: Vec::new(),
        }
    }

    /// The reply to one command.
    fn call(&self, argv: &[Cow<'_, [u8]>]) -> Vec<u8> {
        let Transport::Gateway(dialect) = self.transport else {
            return self.call_proxy(argv);
        };
        let encoded = gateway::encode(dialect, argv);
        let mut request = Request::new("POST", &encoded.path).body(&encoded.body);
        for (name, value) in encoded.headers {
            request = request.header(name, value);
        }
        if dialect != Dialect::Webdis {
            request = request.header("authorization", format!("Bearer {TOKEN}"));
        }
        let response = self
            .runtime
            .block_on(send_once(self.addr, Protocol::Http1, &request))
            .expect("an answer");
        assert!(gateway::reads(dialect, response.status), "{response:?}");
        gateway::answer(dialect, &response.body)
            .unwrap_or_else(|| panic!("{response:?}"))
            .into_owned()
    }

    /// Sends one command on a new connection, and reads until its reply is whole.
    fn call_proxy(&self, argv: &[Cow<'_, [u8]>]) -> Vec<u8> {
        let (mut command, mut reply) = (Vec::new(), Vec::new());
        encode_command(&mut command, argv);
        let mut stream = TcpStream::connect(self.addr).expect("redis_proxy listens");
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&command).unwrap();
        while decode(&reply).is_err() {
            let mut piece = [0; 16 << 10];
            let count = stream.read(&mut piece).expect("a reply");
            assert!(count > 0, "{}", reply.escape_ascii());
            reply.extend_from_slice(&piece[..count]);
        }
        reply
    }

    /// Writes the virtual time into the clock of the record `key`.
    fn set_clock(&mut self, key: &str) {
        let (name, now) = (format!("{{{key}}}clock"), self.clock.to_string());
        let set = "redis.call('SET', KEYS[1], ARGV[1]) return {'set'}";
        let reply = self.call(&["EVAL", set, "1", &name, &now].map(|word| word.as_bytes().into()));
        assert!(reply.starts_with(b"*1"), "{}", reply.escape_ascii());
        self.keys.push(key.to_owned());
    }

    /// Sends the commands of an operation, one by one, until it has its answer.
    fn run(&mut self, operation: Operation) -> Answer {
        self.set_clock(&operation.key(PREFIX));
        let mut job = PendingCommand::new(
            Command::Operation {
                ticket: 1,
                operation,
            },
            self.now,
            &self.context,
        );
        loop {
            let argv: Vec<Cow<'_, [u8]>> = job
                .argv(&mut self.context, self.now)
                .into_iter()
                .map(|word| Cow::Owned(word.into_owned()))
                .collect();
            let reply = self.call(&argv);
            let (value, _) = decode(&reply).unwrap();
            match job.settle(&value, &mut self.context, self.now) {
                Settled::Again(again) => job = again,
                Settled::Answered(_, answer, _) => return answer,
                other @ (Settled::Eviction(_)
                | Settled::RingAppended(_)
                | Settled::Misdelivered(_)) => {
                    panic!("{other:?}")
                }
            }
        }
    }
}

impl suite::Subject for ManualWorker {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        match self.run(Operation::Claim(claim.clone())) {
            Answer::Claim(answer) => answer,
            answer @ (Answer::Write(_)
            | Answer::NotSent
            | Answer::UploadInterrupted
            | Answer::ClaimedWithMark { .. }
            | Answer::Mark(_)
            | Answer::LookUp(_)) => {
                panic!("{answer:?}")
            }
        }
    }

    fn write(&mut self, hold: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        match self.run(Operation::Write(*hold, write.clone())) {
            Answer::Write(reply) => reply,
            Answer::UploadInterrupted => Err(StoreError::Unavailable),
            answer @ (Answer::Claim(_)
            | Answer::NotSent
            | Answer::ClaimedWithMark { .. }
            | Answer::Mark(_)
            | Answer::LookUp(_)) => panic!("{answer:?}"),
        }
    }

    fn advance(&mut self, by: Duration) {
        self.clock += u64::try_from(by.as_millis()).unwrap();
    }
}

/// Runs the suite and returns the keys it used.
async fn keeps_the_contract(addr: SocketAddr, transport: Transport) -> Vec<String> {
    tokio::task::spawn_blocking(move || {
        let mut worker = ManualWorker::new(addr, transport);
        suite::run_all(&mut worker);
        worker.keys
    })
    .await
    .unwrap()
}

/// Starts an Envoy without the filter, and returns it with a port that leads to its `redis_proxy`.
/// `change` adds the link, which is the configuration that connects that proxy to Redis.
async fn link(change: impl FnOnce(envoy::Builder) -> envoy::Builder) -> (Envoy, Port) {
    let port = Port::new();
    let builder =
        change(Envoy::builder().without_filter()).extra_listener(proxy_on_port(port.number()));
    (builder.start().await, port)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contract_holds_over_the_link() {
    let redis = Redis::start().await;
    let (_envoy, port) = link(|builder| linked(builder, redis.addr(), Pace::PATIENT)).await;
    keeps_the_contract(port.addr(), Transport::Proxy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contract_holds_over_the_link_with_tls_and_a_password() {
    let tls = Tls::new("IP:127.0.0.1");
    let _redis =
        Redis::start_with(&[tls.arguments(), vec!["--requirepass", "secret"]].concat()).await;
    let (envoy, port) = link(|builder| {
        let patch = json!({"settings": {"op_timeout": "3s"}, "redis_cluster": {
            "transport_socket": tls.socket(),
            "typed_extension_protocol_options": {"envoy.filters.network.redis_proxy": {
                "@type": "type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProtocolOptions",
                "auth_password": {"inline_string": "secret"},
            }},
        }});
        with_link(builder, tls.addr(), &patch)
    })
    .await;
    keeps_the_contract(port.addr(), Transport::Proxy).await;
    assert!(envoy.stat("cluster.redis.ssl.handshake").await >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contract_holds_over_a_redis_cluster() {
    let cluster = RedisCluster::start(&[]).await;
    let (_envoy, port) =
        link(|builder| linked_to_cluster(builder, &cluster.addrs(), Pace::PATIENT)).await;
    let keys = keeps_the_contract(port.addr(), Transport::Proxy).await;

    // The suite has used every shard.
    for shard in 0..SHARDS {
        let range = shard * SLOTS / SHARDS..(shard + 1) * SLOTS / SHARDS;
        assert!(
            keys.iter()
                .any(|key| range.contains(&slot_of(key.as_bytes()))),
            "no key in shard {shard}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contract_holds_over_webdis() {
    let redis = Redis::start().await;
    let webdis = Webdis::start(redis.addr()).await;
    keeps_the_contract(webdis.addr(), Transport::Gateway(Dialect::Webdis)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contract_holds_over_the_rest_dialect_of_upstash() {
    let redis = Redis::start().await;
    let upstash = Upstash::start(redis.addr()).await;
    for dialect in [Dialect::UpstashResp2, Dialect::UpstashBase64] {
        keeps_the_contract(upstash.addr(), Transport::Gateway(dialect)).await;
    }
}
