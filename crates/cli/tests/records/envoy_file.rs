//! With `--config` alone, the record commands connect to the Redis of an Envoy file, as Envoy does.

use serde_json::{Value, json};
use testkit::cli::{Cli, Ended, run, run_in};
use testkit::exit;
use testkit::redis_cluster::three_primaries;
use testkit::scratch::Scratch;
use testkit::{RedisServer, Tls, move_cluster, shipped};

const PASSWORD: &str = "s3cret";
const RULES: &str = "rules: [{ name: payments, scope: [{ header: x-account-id }] }]\n";

/// Adds a user, and takes from the default one what the commands need to find a record.
fn require_user(redis: &RedisServer) {
    let password = format!(">{PASSWORD}");
    redis.command(&["ACL", "SETUSER", "shop", "on", &password, "~*", "+@all"]);
    redis.command(&["ACL", "SETUSER", "default", "-scan", "-eval"]);
}

/// Writes `protected.yaml` with `envoy-snippet`, and the password beside it.
fn generate(flags: &[&str]) -> (Scratch, String) {
    let scratch = Scratch::with_files(&[("rules.yaml", RULES), ("password", PASSWORD)]);
    let snippet = ["envoy-snippet", "rules.yaml", "--whole", "--module=m.wasm"];

    let ended = run_in(scratch.path(), &[&snippet[..], flags].concat()).expect(0, "");
    let file = scratch.put("protected.yaml", &ended.out);
    (scratch, file)
}

/// The same for this Redis, with the user `shop` and its password file.
fn generate_with_login(redis: &RedisServer) -> (Scratch, String) {
    let login = ["--user", "shop", "--password-file", "password"];
    generate(&[&["--redis", &redis.url()], &login[..]].concat())
}

fn run_with_variable(arguments: &[&str], name: &str, value: &str) -> Ended {
    Cli::new(arguments).env(name, value).run()
}

fn redis_cluster_of(bootstrap: &mut Value) -> &mut Value {
    let clusters = bootstrap["static_resources"]["clusters"].as_array_mut();
    let mut clusters = clusters.unwrap().iter_mut();
    clusters.find(|cluster| cluster["name"] == "redis").unwrap()
}

#[test]
fn each_command_uses_the_server_and_the_login_of_the_file_and_first_names_it() {
    let redis = RedisServer::start();
    let keys = [1, 2, 3].map(|number| redis.failed(number));
    require_user(&redis);
    let (_scratch, file) = generate_with_login(&redis);

    let announcement = format!("using Redis at {}, which {file} names\n", redis.addr());
    for arguments in [
        &["list"][..],
        &["inspect", &keys[0]],
        &["forget", &keys[0], "--yes"],
        &["resolve", &keys[1], "--release", "--yes"],
        &["resolve", &keys[2], "--status=201", "--yes"],
    ] {
        let arguments = [arguments, &["--config", &file]].concat();
        // The variable is not used, because the file names a password.
        let ended = run_with_variable(&arguments, "REDIS_PASSWORD", "of another Redis");
        assert!(ended.err.starts_with(&announcement), "{ended:?}");
        assert!(!format!("{ended:?}").contains(PASSWORD));
        ended.expect(0, "idem:");
    }

    // Two records were removed, and the third was resolved.
    let left = run(&["list", "--json", "--config", &file]).lines();
    assert_eq!((left.len(), &left[0]["state"]), (1, &json!("completed")));
}

#[test]
fn the_password_of_the_file_goes_to_no_other_server_and_no_other_user() {
    let [of_file, other] = [RedisServer::start(), RedisServer::start()];
    let key = other.failed(1);
    require_user(&of_file);
    let (scratch, file) = generate_with_login(&of_file);

    assert_a_flag_or_variable_wins_over_the_file(&file, &other, &key);
    assert_no_other_topology_or_user_gets_the_files_login(&file);

    // Without `--config`, the command doesn't connect to the Redis of a file in its folder.
    std::fs::copy(&file, scratch.path().join("idempotency.yaml")).unwrap();
    run_in(scratch.path(), &["list"]).expect(exit::USAGE, "--redis URL is missing");

    // Neither server has seen a login.
    for redis in [&of_file, &other] {
        let calls = format!("{:?}", redis.command(&["INFO", "commandstats"]));
        assert!(!calls.contains("cmdstat_auth"), "{calls}");
    }
}

/// `key` names a record that only `other` has.
fn assert_a_flag_or_variable_wins_over_the_file(file: &str, other: &RedisServer, key: &str) {
    let (list, url) = (["list", "--config", file], other.url());
    run(&[&list[..], &["--redis", &url]].concat()).expect(0, key);
    run(&[&list[..], &["--store", &url]].concat()).expect(0, key);
    for variable in ["IDEMPOTENCY_STORE_URL", "IDEMPOTENCY_REDIS_URL"] {
        run_with_variable(&list, variable, &url).expect(0, key);
    }
    run(&["forget", key, "--yes", "--config", file, "--redis", &url])
        .expect(0, &format!("using Redis at {}\n", other.addr()));
}

fn assert_no_other_topology_or_user_gets_the_files_login(file: &str) {
    let list = ["list", "--config", file];

    run(&[&list[..], &["--sentinel", "main"]].concat()).expect(exit::USAGE, "--redis URL");
    run(&[&list[..], &["--cluster"]].concat()).expect(exit::USAGE, "--redis URL");
    run(&[&list[..], &["--redis-user", "admin"]].concat()).expect(exit::UNREACHABLE, "");
}

#[test]
fn the_tls_of_the_file_is_used_with_its_ca_and_its_certificate() {
    let (ours, stranger) = (Tls::new("IP:127.0.0.1"), Tls::new("IP:127.0.0.1"));
    let demand = ["--tls-auth-clients", "yes"];
    let redis = RedisServer::start_with(&[&ours.arguments()[..], &demand].concat());
    let key = redis.failed(1);
    redis.command(&[
        "ACL",
        "SETUSER",
        "idempotency",
        "on",
        ">s3cret",
        "~*",
        "+@all",
    ]);

    // The shipped file logs in as "idempotency", with the password in `REDIS_PASSWORD`.
    let scratch = Scratch::new();
    // Writes that file with this CA, and with the client's certificate.
    let write = |ca: Value| {
        let mut bootstrap = shipped("envoy/redis-tls.yaml", &[]);
        move_cluster(&mut bootstrap, "redis", ours.addr());
        let socket = &mut redis_cluster_of(&mut bootstrap)["transport_socket"];
        socket["typed_config"]["common_tls_context"] = json!({
            "validation_context": {"trusted_ca": ca},
            "tls_certificates": [{
                "certificate_chain": {"filename": ours.certificate()},
                "private_key": {"filename": ours.key()},
            }],
        });
        scratch.put("envoy.json", &bootstrap.to_string())
    };
    let list =
        |file: &str| run_with_variable(&["list", "--config", file], "REDIS_PASSWORD", PASSWORD);

    let file = write(json!({"filename": ours.certificate()}));
    list(&file).expect(0, &key);
    run(&["list", "--config", &file]).expect(exit::USAGE, "the variable REDIS_PASSWORD is not set");
    list(&write(json!({"filename": stranger.certificate()})))
        .expect(exit::UNREACHABLE, "--redis-ca");
    list(&write(json!({"inline_string": "…"}))).expect(exit::USAGE, "the CA of Redis is no file");
}

#[test]
fn a_redis_cluster_and_the_native_modules_url_are_followed() {
    let nodes = three_primaries();
    assert_the_whole_cluster_is_scanned(&nodes);
    assert_the_native_modules_login_is_used();
}

/// The file names only the first node, but the second is scanned too.
fn assert_the_whole_cluster_is_scanned(nodes: &[RedisServer]) {
    let (_scratch, file) = generate(&["--topology=redis-cluster", "--redis", &nodes[0].url()]);
    let before = nodes[1].command(&["INFO", "commandstats"]);
    run(&["list", "--config", &file]).expect(0, "0 of 0");
    let after = nodes[1].command(&["INFO", "commandstats"]);
    assert!(!before.contains("cmdstat_scan") && after.contains("cmdstat_scan"));
}

/// The native module's configuration has a URL, and the name of the password's variable.
fn assert_the_native_modules_login_is_used() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    require_user(&redis);
    let store = json!({"url": format!("redis://shop@{}", redis.addr()), "password_env": "OWN"});
    let scratch = Scratch::new();
    let file = scratch.put(
        "native.yaml",
        &format!("store: {{ redis: {store} }}\n{RULES}"),
    );
    run_with_variable(&["list", "--config", &file], "OWN", PASSWORD).expect(0, &key);
}

#[test]
fn an_unsupported_connection_in_the_file_is_an_error() {
    let redis = RedisServer::start();
    let scratch = Scratch::new();
    let list = |bootstrap: Value| {
        let file = scratch.put("envoy.json", &bootstrap.to_string());
        run(&["list", "--config", &file])
    };

    // Two endpoints, an unknown transport, and a store that is no Redis.
    let sharded = shipped("envoy/redis.yaml", &[("redis", &[redis.addr(); 2])]);
    list(sharded).expect(exit::USAGE, "neither one endpoint");

    let mut wrapped = shipped("envoy/redis.yaml", &[("redis", &[redis.addr()])]);
    redis_cluster_of(&mut wrapped)["transport_socket"] = json!({"name": "unknown"});
    list(wrapped).expect(exit::USAGE, "is not plain TLS");

    list(shipped("envoy/embedded.yaml", &[])).expect(exit::USAGE, "Envoy's memory");
}
