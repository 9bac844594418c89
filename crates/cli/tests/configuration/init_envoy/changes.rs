//! What `protect` says about changes in front of a rule whose scope comes from a token.
//!
//! `SHOP` verifies tokens with one provider, whose issuer is `issuer`.

use testkit::cli::Ended;
use testkit::exit;
use testkit::manifests::edit;

use super::{Folder, PAYMENTS, REDIS, SHOP};

const SETTINGS: &str = "idempotency.yaml";
const NORMALIZING: &str = "stat_prefix: shop
          normalize_path: true
          merge_slashes: true";

/// A folder in which the rule is enforced. With `claims`, those are its scope instead of `sub`.
fn enforcing(claims: &[&str]) -> Folder {
    let folder = Folder::with(SHOP);
    let mut settings = folder.settings(&format!("{REDIS} {PAYMENTS} --mode shadow"));

    let scope = &mut settings["defaults"]["scope"];
    let mut parts = Vec::new();
    for claim in claims {
        let mut part = scope[0].clone();
        part["jwt_claim"] = (*claim).into();
        parts.push(part);
    }
    *scope = parts.into();
    let settings = settings.to_string().replace("shadow", "enforce");
    folder.0.put(SETTINGS, &settings);

    folder.protect();
    folder
}

fn protect_after(folder: &Folder, file: &str, from: &str, to: &str) -> Ended {
    folder.0.put(file, &edit(&folder.text(file), from, to));
    folder.run("protect --offline")
}

#[test]
fn another_issuer_is_an_error_if_the_scope_has_the_claim_iss() {
    let change_issuer =
        |folder| protect_after(folder, "envoy.yaml", "issuer: issuer", "issuer: new");

    let by_issuer = enforcing(&["iss", "sub"]);
    change_issuer(&by_issuer)
        .expect(exit::FINDINGS, "accepts another issuer")
        .expect(exit::FINDINGS, "[changed-scope]");

    let by_subject = enforcing(&["sub"]);
    // Only the user knows whether the new issuer gives its callers the same subjects.
    change_issuer(&by_subject).expect(exit::FINDINGS, "[uncertain-change]");
    by_subject
        .run("protect --offline --allow uncertain-change")
        .expect(0, "wrote protected.yaml");
}

#[test]
fn a_rollback_to_shadow_mode_or_off_says_nothing_about_the_scope() {
    for mode in ["shadow", "off"] {
        let folder = enforcing(&["sub"]);

        let ended = protect_after(&folder, SETTINGS, "enforce", mode);

        assert!(ended.err.contains("[changed-coverage]"), "{ended:?}");
        assert!(!ended.err.contains("[changed-scope]"), "{ended:?}");
    }
}

#[test]
fn the_advised_path_normalization_says_nothing_about_the_scope() {
    let folder = enforcing(&["sub"]);

    let ended = protect_after(&folder, "envoy.yaml", "stat_prefix: shop", NORMALIZING);

    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(!ended.err.contains("[changed-scope]"), "{ended:?}");
    // A warning doesn't stop `protect`, so there is nothing to allow.
    assert!(!ended.err.contains("--allow once"), "{ended:?}");
}
