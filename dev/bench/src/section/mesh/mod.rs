//! What a mesh adds to a first execution: the body reader, the store service, and `--min-replicas`.

mod direct;

use std::path::Path;

use serde_json::{Value, json};

use testkit::envoy::config::repository;
use testkit::store_service::service_cluster;
use testkit::{BodyWay, Redis, StoreService};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin, through};
use crate::load::{Server, Setting, Subject};
use crate::turns::{Effort, take_turns};
use crate::{Bench, Fallible, wait};

/// The default of `--key-prefix`.
const PREFIX: &str = "idem:";

/// An instance of the store service. Its cluster and its variant have its name.
struct Service<'a> {
    name: &'static str,
    instance: StoreService,
    redis: &'a Redis,
    /// The servers behind it.
    servers: Vec<Server>,
}

impl<'a> Service<'a> {
    fn start(
        name: &'static str,
        redis: &'a Redis,
        replica: Option<&Redis>,
        flags: &[&str],
    ) -> Self {
        Self::start_command(
            &repository().join("dist/idempotency"),
            name,
            redis,
            replica,
            flags,
        )
    }

    fn start_command(
        command: &Path,
        name: &'static str,
        redis: &'a Redis,
        replica: Option<&Redis>,
        flags: &[&str],
    ) -> Self {
        let instance = wait(StoreService::start_with(command, redis.addr(), flags, &[]));
        let mut servers = vec![("redis", redis.blocking().pid())];
        servers.extend(replica.map(|replica| ("replica", replica.blocking().pid())));
        Self {
            name,
            instance,
            redis,
            servers,
        }
    }

    fn variant(&self) -> Variant {
        let mut store = through(self.name, PREFIX);
        store["redis"]["service"] = json!({});
        first(self.name, store)
    }

    /// Returns a variant that uses this instance as a subject.
    fn subject(&self, envoy: &Proxy, variant: &Variant) -> Subject {
        let servers = [
            &[("service", self.instance.process.pid())],
            &self.servers[..],
        ]
        .concat();
        Subject {
            servers,
            ..envoy.subject(variant)
        }
    }
}

fn first(name: &'static str, store: Value) -> Variant {
    Variant::first(name, plugin(store, json!({"record_ttl": "20s"})))
}

/// The ordinary way to the body, the readers, and the least that any second Wasm filter costs.
fn body_ways() -> [Variant; 4] {
    let embedded = |name| first(name, embedded()).against("first");
    [
        embedded("first"),
        Variant {
            body_way: BodyWay::Reader,
            ..embedded("reader_one_vm")
        },
        Variant {
            body_way: BodyWay::ReaderApart,
            ..embedded("reader_two_vms")
        },
        Variant {
            floor_before: Some("filter_that_does_nothing"),
            ..embedded("second_filter_does_nothing")
        },
    ]
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let single = wait(Redis::start());
    if let Some(other) = crate::text("OTHER_COMMAND") {
        let other = Service::start_command(other.as_ref(), "other_command", &single, None, &[]);
        return direct::measure(
            &[Service::start("service", &single, None, &[]), other],
            bench.effort,
        );
    }
    let primary = wait(Redis::start_with(&["--repl-diskless-sync-delay", "0"]));
    let replica = wait(Redis::replica_of(primary.addr()));
    wait(primary.wait_reply("PUBLISH mark 1\r\nWAIT 1 100", ":1\r\n+OK"));
    let services = [
        Service::start("service", &single, None, &[]),
        Service::start("min_replicas_0", &primary, Some(&replica), &[]),
        Service::start(
            "min_replicas_1",
            &primary,
            Some(&replica),
            &["--min-replicas", "1"],
        ),
    ];
    let [service, unconfirmed, confirmed] = &services;

    let link = first("link", on_redis(PREFIX)).against("link");
    let alone = service.variant().against("link");
    let with_reader = Variant {
        name: "service_and_reader",
        body_way: BodyWay::Reader,
        ..alone.clone()
    };
    let on_services = [
        (service, alone),
        (service, with_reader),
        (unconfirmed, unconfirmed.variant().against(unconfirmed.name)),
        (confirmed, confirmed.variant().against(unconfirmed.name)),
    ];
    let body_ways = body_ways();
    let mut variants = vec![link.clone()];
    variants.extend(
        on_services
            .iter()
            .map(|(_, variant)| variant)
            .chain(&body_ways)
            .cloned(),
    );
    let clusters = services
        .iter()
        .map(|service| service_cluster(service.name, &[service.instance.addr()]));
    let around = Around {
        upstream: bench.upstream,
        redis: single.blocking(),
    };
    let envoy = Proxy::start_with_clusters(1, around, &variants, clusters.collect());

    let mut subjects = vec![Subject {
        servers: service.servers.clone(),
        ..envoy.subject(&link)
    }];
    subjects.extend(
        on_services
            .iter()
            .map(|(service, variant)| service.subject(&envoy, variant)),
    );
    subjects.extend(envoy.subjects(&body_ways));
    let loaded = take_turns(&subjects, Setting::USUAL, bench.effort)?;
    let brief = Effort {
        time: bench.effort.time / 2,
        ..bench.effort
    };
    let quiet = take_turns(
        &subjects,
        Setting {
            connections: 1,
            ..Setting::USUAL
        },
        brief,
    )?;
    drop(envoy);
    let direct = direct::measure(&services, brief)?;
    Ok(json!({"settings": [loaded.json(), quiet.json()], "without_envoy": direct}))
}
