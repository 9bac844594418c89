//! How the Wasm module and the native one take a new configuration, run the files of the last
//! release, and refuse gRPC.
//!
//! The tests replace the configuration by ECDS, from a file. Each version has a different replay
//! header, such as `x-second`, which shows the version that answered.

use serde_json::{Value, json};
use tempfile::TempDir;

use testkit::*;

use crate::execution::detached::{detached_plugin, leave_during_execution};

/// An Envoy with a detached rule whose filter comes from a file, by ECDS.
struct Ecds {
    envoy: Envoy,
    service: FakeService,
    filter: Filter,
    _redis: Redis,
}

/// The file from which ECDS reads the filter.
struct Filter {
    folder: TempDir,
    store: Store,
    is_native: bool,
}

impl Filter {
    /// `version` is the name of the replay header. Filters with different `vm_config`s have
    /// different VMs.
    fn write(&self, version: &str, vm_config: &Value) {
        let mut plugin = detached_plugin(json!({"replay_header": version, "lock_ttl": "40s"}));
        if self.store == Store::Redis {
            plugin = on_redis(plugin, Pace::PATIENT);
        }
        let mut spec = FilterSpec::new("idempotency", plugin);
        spec.patch = json!({"vm_config": vm_config});
        let mut filter = spec.to_json();
        if self.is_native {
            native::convert(&mut filter, None, self.folder.path());
        }

        filter["@type"] = json!("type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig");
        let [draft, file] = ["draft", "filter.json"].map(|name| self.folder.path().join(name));
        std::fs::write(&draft, json!({"resources": [filter]}).to_string()).unwrap();
        std::fs::rename(draft, file).unwrap();
    }
}

impl Ecds {
    /// Starts with the version `x-first`.
    async fn start(store: Store, is_native: bool) -> Self {
        let (service, redis) = (FakeService::start().await, Redis::start().await);
        let filter = Filter {
            folder: tempfile::tempdir().unwrap(),
            store,
            is_native,
        };
        filter.write("x-first", &json!({}));

        let discovered = json!({"name": "idempotency", "config_discovery": {
            "config_source": {"path_config_source": {"path": filter.folder.path().join("filter.json")}},
            "type_urls": [
                "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm",
                "type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter",
            ],
        }});

        let builder = Envoy::builder()
            .native(is_native)
            .workers(1)
            .service_addr(service.addr());
        let builder = with_execution(
            builder.without_filter().filters_before(vec![discovered]),
            &default_routes(),
        );
        let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;
        Self {
            envoy,
            service,
            filter,
            _redis: redis,
        }
    }

    async fn with_wasm(store: Store) -> Self {
        Self::start(store, false).await
    }

    /// Returns when the worker uses the new configuration.
    async fn update(&self, version: &str, vm_config: Value) {
        let (_, request) = new_payment("/pay");
        self.filter.write(version, &vm_config);
        let is_active = async || {
            ask(&self.envoy, Protocol::Http1, &request)
                .await
                .header(version)
                .is_some()
        };
        eventually("the new configuration", is_active).await;
    }

    /// Starts a payment whose client leaves. The service holds it at the barrier that is returned.
    async fn leave(&self) -> (String, Request, Barrier) {
        leave_during_execution(&self.envoy, &self.service, Protocol::Http1).await
    }

    /// Asserts that the execution still runs, and that its retry gets 200 once the service answers.
    async fn assert_finishes(&self, (key, request, barrier): (String, Request, Barrier)) {
        assert_eq!(
            ask(&self.envoy, Protocol::Http1, &request).await.kind(),
            refusal(409, "in-flight")
        );

        barrier.open();
        let retry = ask_until_decided(&self.envoy, Protocol::Http1, &request)
            .await
            .0;
        assert_eq!(
            (retry.status, self.service.executions_of(&key)),
            (200, 1),
            "{retry:?}"
        );
    }

    /// Asserts that the execution was cut off, and recorded as failed long before its lease would
    /// end.
    async fn assert_is_reset(&self, (key, request, _barrier): (String, Request, Barrier)) {
        let retry = ask_until_decided(&self.envoy, Protocol::Http1, &request)
            .await
            .0;
        assert_eq!(
            (retry.kind(), &retry.json()["reason"]),
            (refusal(424, "failed"), &json!("reset"))
        );
        assert_eq!(self.service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_execution_without_a_client_outlives_its_configuration() {
    all_at_once(Store::EACH.map(async |store| {
        let ecds = Ecds::with_wasm(store).await;
        let execution = ecds.leave().await;

        ecds.update("x-second", json!({})).await;
        ecds.update("x-third", json!({})).await;

        ecds.assert_finishes(execution).await;
        ecds.envoy
            .wait_log("a replaced configuration has ended", PATIENCE)
            .await;

        // `x-first`, whose root has now ended, can be loaded again.
        ecds.update("x-first", json!({})).await;
        ecds.envoy.settled().await;
        ecds.envoy.assert_sound().await;
    }))
    .await;
}

/// A replaced root normally lives on until its executions have ended. In two cases Envoy destroys
/// it at once: if an equal replaced root still lives, and if the VM ends. Both share one Envoy
/// here.
#[tokio::test(flavor = "multi_thread")]
async fn an_execution_that_cannot_outlive_its_configuration_is_recorded_as_failed() {
    all_at_once(Store::EACH.map(async |store| {
        let ecds = Ecds::with_wasm(store).await;
        assert_the_second_of_two_equal_roots_is_destroyed(&ecds).await;
        assert_a_new_vm_ends_all_executions(&ecds).await;

        ecds.envoy.settled().await;
        assert!(!ecds.envoy.has_trapped());
    }))
    .await;
}

/// Both executions start under `x-first`, each in a root of its own. When the second root is
/// replaced, the first still lives, so only the second is destroyed.
async fn assert_the_second_of_two_equal_roots_is_destroyed(ecds: &Ecds) {
    let first = ecds.leave().await;
    ecds.update("x-second", json!({})).await;
    ecds.update("x-first", json!({})).await;
    let second = ecds.leave().await;
    ecds.update("x-second", json!({})).await;
    ecds.assert_is_reset(second).await;
    ecds.assert_finishes(first).await;
}

/// One execution belongs to a replaced configuration, and one to the active configuration.
async fn assert_a_new_vm_ends_all_executions(ecds: &Ecds) {
    let of_replaced = ecds.leave().await;
    ecds.update("x-third", json!({})).await;
    let of_active = ecds.leave().await;
    let other_vm =
        json!({"@type": "type.googleapis.com/google.protobuf.StringValue", "value": "other"});
    ecds.update("x-fourth", json!({"configuration": other_vm}))
        .await;
    ecds.assert_is_reset(of_replaced).await;
    ecds.assert_is_reset(of_active).await;
}

/// The release's file lists the host calls that the module may use, and today's needs no others.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_capabilities_are_enough() {
    // The fixture has each file below a line `======== PATH`.
    let all = files::read("crates/cli/tests/released/0.12.0/configurations.txt");
    let text = all
        .split("\n======== ")
        .find_map(|file| file.strip_prefix("envoy/least-privilege.yaml\n"));
    let mut bootstrap = merge::parse_yaml(text.unwrap());
    let service = FakeService::start().await;
    move_cluster(&mut bootstrap, "payments", service.addr());

    let envoy = Envoy::shipped(bootstrap).native(false).start().await;
    assert_runs_once(&envoy, &service, "/pay").await;
    envoy.assert_sound().await;
}

/// `make test-repeats` also runs these tests with the native module.
mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_refused_grpc_call_gets_the_status_of_an_error() {
        let (envoy, service) = Envoy::builder().with_service().await;
        // The default rule refuses gRPC, with a key or without. Status 2 is UNKNOWN.
        for content_type in ["application/grpc", "application/grpc+proto"] {
            let (key, request) = new_payment("/shop.Payments/Pay");
            let call = request.header("content-type", content_type);
            for call in [call.clone(), call.without("idempotency-key")] {
                let response = ask(&envoy, Protocol::Http2, &call).await;
                assert_eq!(
                    (response.status, response.header("grpc-status")),
                    (200, Some("2")),
                    "{response:?}"
                );
            }
            assert_eq!(service.executions_of(&key), 0);
        }

        // A refusal of plain HTTP has no gRPC status.
        let plain = ask(&envoy, Protocol::Http2, &Request::post("/pay")).await;
        assert_eq!(
            (plain.kind(), plain.header("grpc-status")),
            (refusal(400, "missing-key"), None)
        );
        assert_eq!(service.requests().len(), 0);
    }

    /// Envoy cancels the callouts of a native module together with their configuration.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_update_by_ecds_ends_an_execution_without_a_client_only_in_the_native_module() {
        let ecds = Ecds::start(Store::SharedData, native::is_asked_for(0)).await;
        let execution = ecds.leave().await;
        let staying =
            HeldRequest::start(&ecds.envoy, &ecds.service, Protocol::Http1, "/stays").await;

        // An execution whose client stays survives in both builds.
        ecds.update("x-second", json!({})).await;
        let (key, ..) = staying.finish().await;
        assert_eq!(ecds.service.executions_of(&key), 1);

        if ecds.filter.is_native {
            ecds.assert_is_reset(execution).await;
        } else {
            ecds.assert_finishes(execution).await;
        }
    }
}
