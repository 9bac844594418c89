//! `init` writes nothing until the user accepts a finding whose cause it can see, and the project's
//! own examples need no further acceptance.

use std::fs;

use envoy_templates::recipe;
use testkit::cli::Ended;
use testkit::files::read;
use testkit::{Redis, exit};

use super::acceptance::{
    FILTERS, LOOPBACK, PUBLIC, REWRITES_API, ROUTES, STRIPS_API, assert_protects,
};
use super::{Folder, without_writing};

const PAYMENTS: &str = "--scope header:x-account-id --path /payments";
/// No server listens on this port.
const STORE: &str = "--store redis://127.0.0.1:1";

fn without_settings() -> Folder {
    let folder = Folder::new(&[]);
    fs::remove_file(folder.0.path().join("idempotency.yaml")).unwrap();
    folder
}

/// Asserts that `init` refuses these options until `--allow` has this code.
#[track_caller]
fn init_with_acceptance(folder: &Folder, options: &str, code: &str) -> Ended {
    without_writing(folder, || folder.run(&format!("init {options}")))
        .expect(exit::FINDINGS, &format!("[{code}]\n  -> "))
        .expect(exit::FINDINGS, &format!("\n  # validate --allow {code}\n"));

    folder
        .run(&format!("init {options} --allow {code}"))
        .expect(0, "wrote idempotency.yaml")
}

#[test]
fn init_sees_the_findings_of_envoys_file_and_its_comment_satisfies_protect() {
    for (from, to, code) in [
        (ROUTES, REWRITES_API, "bypassed"),
        (FILTERS, STRIPS_API, "request-changed"),
        (LOOPBACK, PUBLIC, "scope-forgeable"),
    ] {
        let folder = without_settings();
        folder.edit("envoy.yaml", from, to);
        let options = format!("--envoy envoy.yaml {STORE} {PAYMENTS}");

        init_with_acceptance(&folder, &options, code);
        let ended = folder.protect_offline().expect(0, "wrote protected.yaml");
        assert!(!ended.err.contains(&format!("[{code}]")), "{ended:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn init_sees_the_findings_of_a_store_that_answers() {
    let redis = Redis::without_aof().await;
    let store = format!("--store redis://{} {PAYMENTS}", redis.addr());

    let for_run = format!("--upstream 'http://127.0.0.1:1' {store}");
    init_with_acceptance(&without_settings(), &for_run, "store-persistence");

    let folder = without_settings();
    let for_envoy = format!("--envoy envoy.yaml {store}");
    init_with_acceptance(&folder, &for_envoy, "store-persistence");
    folder.run("protect").expect(0, "wrote protected.yaml");
    assert_protects(&folder, "/payments").await;
}

#[test]
fn init_refuses_a_header_as_the_scope_only_if_every_client_can_send_it() {
    let local = format!("--upstream 'http://127.0.0.1:1' {PAYMENTS}");
    let public = format!("{local} --listen '0.0.0.0:8443'");

    init_with_acceptance(&without_settings(), &public, "scope-forgeable");
    for options in [local, format!("{public} --trusted-proxy 127.0.0.2")] {
        let ended = without_settings().run(&format!("init {options}"));
        ended.expect(0, "wrote idempotency.yaml");
    }
}

#[test]
fn each_recipe_passes_on_a_public_listener() {
    for recipe in recipe::all() {
        let folder = without_settings();
        folder.edit("envoy.yaml", LOOPBACK, PUBLIC);
        let is_api = recipe::APIS.iter().any(|api| api.name == recipe.name);
        let scope = if is_api { "--scope authorization" } else { "" };
        let name = recipe.name;

        let init =
            format!("init --envoy envoy.yaml {STORE} --recipe {name} {scope} --mode enforce");
        folder.run(&init).expect(0, "wrote idempotency.yaml");
        folder.protect_offline().expect(0, "wrote protected.yaml");
    }
}

/// The other guides run in the tests of the book.
#[test]
fn the_envoy_of_the_compose_guide_passes_init_and_protect() {
    let folder = without_settings();
    let bootstrap = read("examples/compose/envoy/envoy.yaml");
    folder.0.put("envoy.yaml", &bootstrap);

    folder
        .run(&format!("init --envoy envoy.yaml {STORE} {PAYMENTS}"))
        .expect(0, "wrote idempotency.yaml");
    folder.protect_offline().expect(0, "wrote protected.yaml");
}

#[test]
fn the_settings_of_the_examples_have_nothing_left_to_accept() {
    for example in ["try", "payments"] {
        let folder = without_settings();
        let settings = read(format!("examples/{example}/idempotency.yaml"));
        folder.0.put("idempotency.yaml", &settings);

        let ended = folder.run("validate idempotency.yaml").expect(0, "");
        assert!(!ended.out.contains("scope-forgeable"), "{ended:#?}");
    }
}
