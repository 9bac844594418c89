//! Races between two Envoys on one Redis, and the mistakes one can make in the link.
//!
//! The link is a cluster, `redis-link`, whose framing filter and TCP upstream lead to a listener
//! with `redis_proxy`. That listener uses the cluster `redis`.

use serde_json::{Value, json};

use testkit::*;

/// Lanes run at the same time. Each sends its keys one after the other.
const LANES: usize = 8;
const KEYS_OF_A_LANE: usize = 25;
const KEYS: usize = LANES * KEYS_OF_A_LANE;
/// The clients of a lane, which all send each key at once.
const RACERS: usize = 20;

/// Asserts that a misconfigured link refuses in time, executes nothing, and logs one of `says`. The
/// filter's store is `cluster`, and `change` edits each part of the link by its name.
async fn assert_mistake_is_named(cluster: &str, says: &[&str], change: impl Fn(&str, &mut Value)) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = plugin_with(json!({}));
    plugin["store"] = json!({"redis": {"cluster": cluster, "timeout": "500ms"}});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = with_changed_link(builder, redis.addr(), change)
        .start()
        .await;

    for proto in Protocol::BOTH {
        let key = unique_key();
        let answer = ask(&envoy, proto, &Request::payment(&key)).await;
        let log = envoy.log_text();
        assert_eq!(
            answer.kind(),
            refusal(503, "store-unavailable"),
            "{says:?}: {answer:?}\n{log}"
        );
        assert_eq!(service.executions_of(&key), 0, "{says:?}");
    }

    eventually("the log names the mistake", async || {
        says.iter().any(|says| envoy.log_contains(says))
    })
    .await;
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis is reached by the module itself, not through Envoy's listeners.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_mistake_in_the_link_is_named() {
        const WRONG_WAY: [&str; 2] = [
            "nothing was answered on the stream to Redis",
            "a reply on the stream to Redis was not the expected one",
        ];
        tokio::join!(
            assert_mistake_is_named(
                "no-such-cluster",
                &["Envoy has no cluster of the name in store.redis.cluster"],
                change_nothing
            ),
            // The store names the service's cluster, or Redis's own, in place of the link.
            assert_mistake_is_named("origin", &WRONG_WAY, change_nothing),
            assert_mistake_is_named("redis", &WRONG_WAY, change_nothing),
            assert_mistake_is_named("redis-link", &WRONG_WAY, remove_framing_filter),
            assert_mistake_is_named("redis-link", &WRONG_WAY, remove_tcp_upstream),
        );
    }

    fn change_nothing(_name: &str, _part: &mut Value) {}

    fn remove_framing_filter(name: &str, part: &mut Value) {
        const FILTERS: &str = "/typed_extension_protocol_options/envoy.extensions.upstreams.http.v3.HttpProtocolOptions/http_filters";
        if name == "link_cluster" {
            let filters = part
                .pointer_mut(FILTERS)
                .and_then(Value::as_array_mut)
                .unwrap();
            assert_eq!(filters.remove(0)["name"], "framing");
        }
    }

    fn remove_tcp_upstream(name: &str, part: &mut Value) {
        if name == "link_cluster" {
            assert!(
                part.as_object_mut()
                    .unwrap()
                    .remove("upstream_config")
                    .is_some()
            );
        }
    }
}

/// `make test-repeats` also runs these tests with one Envoy of each build.
mod both_builds {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn racing_duplicates_on_two_envoys_run_once() {
        let world =
            Deployment::start(Store::Redis, default_plugin(), |builder| builder.workers(4)).await;
        let lanes = (0..LANES).map(async |_| {
            // The racers are spread over both Envoys and both protocols.
            let connect = |racer: usize| {
                Client::connect(
                    world.envoys[racer % 2].addr(),
                    Protocol::BOTH[racer / 2 % 2],
                )
            };
            let mut racers = all_at_once((0..RACERS).map(connect)).await;

            for _ in 0..KEYS_OF_A_LANE {
                let (key, request) = new_payment("/pay");
                let answers =
                    all_at_once(racers.iter_mut().map(|racer| racer.send(&request))).await;
                let answers = answers.into_iter().map(Result::unwrap).collect();
                assert_one_has_run(&world.service, &key, answers);
            }
        });
        all_at_once(lanes).await;

        assert!(
            world.metric("conflicts").await > 0,
            "no duplicate has found its key in flight"
        );
        assert!(
            world
                .redis
                .as_ref()
                .unwrap()
                .command("DBSIZE")
                .await
                .starts_with(&format!(":{KEYS}\r"))
        );

        world.settled().await;
        assert_eq!(world.metric("executed").await, KEYS as u64);
        assert_eq!(
            (
                world.metric("store_errors").await,
                world.metric("stale_writes").await
            ),
            (0, 0)
        );
        // Each Envoy has spread its racers over several workers.
        for envoy in &world.envoys {
            assert!(envoy.workers_that_served().await >= 2);
        }
    }

    /// Of the answers to one key, one is from the service. Each other is its replay, or a 409.
    fn assert_one_has_run(service: &FakeService, key: &str, answers: Vec<Response>) {
        let (firsts, others): (Vec<_>, Vec<_>) = answers.into_iter().partition(Response::ran);
        assert_eq!((service.executions_of(key), firsts.len()), (1, 1), "{key}");
        for other in others {
            assert!(
                other.replays(&firsts[0]) || other.kind() == refusal(409, "in-flight"),
                "{other:?}"
            );
        }
    }
}
