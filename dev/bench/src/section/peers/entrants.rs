//! Starts the subjects as someone who already runs Envoy would, and puts each through the trials.

use std::net::SocketAddr;

use serde_json::json;

use testkit::{RedisServer, Webdis};

use super::trial::{self, Race};
use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::Subject;
use crate::peer::{self, Peer, Placement, Running, Setup};
use crate::{Bench, Fallible};

const LUA_LACKS: &str = "no fingerprint, no owner, one time to live, the body only and as text; needs Webdis beside Envoy";

/// A way to protect a service, which has shown that it replays.
pub struct Entrant {
    pub subject: Subject,
    pub kind: Placement,
    pub lacks: &'static str,
    pub race: Race,
    /// `None` if the records are in its own memory.
    pub redis_bytes: Option<u64>,
}

/// The processes that must outlive the measurement.
pub struct Processes {
    _envoy: Option<Proxy>,
    _webdis: Option<Webdis>,
    _peer: Option<Running>,
    _redis: RedisServer,
}

#[derive(Default)]
pub struct Field {
    pub entrants: Vec<Entrant>,
    /// The same work without protection.
    pub baselines: Vec<Subject>,
    processes: Vec<Processes>,
}

impl Field {
    /// Adds plain Envoy, both builds on both stores, and the Lua script, as listeners of one Envoy.
    pub fn enter_filters(&mut self, bench: &Bench) -> Fallible<()> {
        let redis = RedisServer::without_aof();
        let webdis = peer::webdis(redis.addr())?;
        let mut compact = on_redis("bench:");
        compact["redis"]["format"] = json!("compact");
        let wasm = Variant::first("wasm-redis", plugin(compact, json!({})));
        let wasm_embedded = Variant::first("wasm-embedded", plugin(embedded(), json!({})));
        let filters = [
            (wasm.native("native-redis"), Placement::Native, true),
            (wasm, Placement::Wasm, true),
            (
                wasm_embedded.native("native-embedded"),
                Placement::Native,
                false,
            ),
            (wasm_embedded, Placement::Wasm, false),
            (peer::lua(), Placement::Proxy, true),
        ];

        let mut variants = vec![Variant::plain()];
        variants.extend(filters.iter().map(|(variant, ..)| variant.clone()));
        let around = Around {
            upstream: bench.upstream,
            redis: &redis,
        };
        let envoy = Proxy::start_with(1, around, &variants, &[("webdis", webdis.addr())]);
        self.baselines.push(envoy.subject(&Variant::plain()));

        for (variant, kind, has_redis) in filters {
            let (mut subject, is_lua) = (envoy.subject(&variant), kind == Placement::Proxy);
            subject.processes.extend(is_lua.then(|| webdis.pid()));
            subject
                .servers
                .extend(has_redis.then(|| ("Redis", redis.pid())));

            trial::check_replays(&subject)?;
            let race = trial::race(&subject)?;
            let redis_bytes = has_redis
                .then(|| trial::bytes_per_record(&subject, &redis))
                .transpose()?;

            let lacks = if is_lua { LUA_LACKS } else { "" };
            self.entrants.push(Entrant {
                subject,
                kind,
                lacks,
                race,
                redis_bytes,
            });
        }

        self.processes.push(Processes {
            _envoy: Some(envoy),
            _webdis: Some(webdis),
            _peer: None,
            _redis: redis,
        });
        Ok(())
    }

    /// Adds a library with its bare service, or a proxy as a hop behind an Envoy.
    pub fn enter_peer(&mut self, bench: &Bench, peer: &Peer) -> Fallible<()> {
        // Each step has its own instance and Redis: a race can leave a peer stuck, and an emptied
        // Redis has no sessions.
        let start = || -> Fallible<(Running, RedisServer)> {
            let redis = RedisServer::without_aof();
            let setup = Setup {
                upstream: bench.upstream,
                redis: redis.addr(),
                is_for_load: true,
            };
            Ok(((peer.start)(setup)?, redis))
        };

        let race = start().and_then(|(running, _redis)| {
            trial::check_replays(&running.first)?;
            trial::race(&running.first)
        })?;
        let weigh =
            || start().and_then(|(running, redis)| trial::bytes_per_record(&running.first, &redis));
        let redis_bytes = peer.has_redis.then(weigh).transpose()?;

        let (running, redis) = start()?;
        let mut subject = running.first.clone();
        subject
            .servers
            .extend(peer.has_redis.then(|| ("Redis", redis.pid())));
        let envoy = (peer.kind == Placement::Proxy).then(|| put_behind_envoy(&mut subject, &redis));

        self.baselines.extend(running.bare.clone());
        self.entrants.push(Entrant {
            subject,
            kind: peer.kind,
            lacks: peer.lacks,
            race,
            redis_bytes,
        });
        self.processes.push(Processes {
            _envoy: envoy,
            _webdis: None,
            _peer: Some(running),
            _redis: redis,
        });
        Ok(())
    }
}

/// Starts a plain Envoy that forwards to the subject, and makes it part of the subject.
fn put_behind_envoy(subject: &mut Subject, redis: &RedisServer) -> Proxy {
    let upstream = SocketAddr::from(([127, 0, 0, 1], subject.port));
    let envoy = Proxy::start(1, Around { upstream, redis }, &[Variant::plain()]);
    let front = envoy.subject(&Variant::plain());
    subject.port = front.port;
    subject.processes.extend(front.processes);
    envoy
}
