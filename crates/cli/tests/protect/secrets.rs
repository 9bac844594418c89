//! The output is no more readable than a source whose secrets it has.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use testkit::exit;

use super::{Folder, REDIS, SHOP, without_writing};

/// Lines for the shop's virtual host, each with a secret.
const SECRETS: [&str; 8] = [
    "request_headers_to_add: [{ header: { key: Ocp-Apim-Subscription-Key, value: s3cret-value } }]",
    "request_headers_to_add: [{ header: { key: x-shop, value: s3cret-value } }]",
    "request_headers_to_add: [{ header: { key: x-api-key, value: s3cret-value } }]",
    "metadata: { filter_metadata: { own: { private_key: { inline_string: s3cret-value } } } }",
    "metadata: { filter_metadata: { own: { credentials: [{ key: s3cret-value-secret, client: a }] } } }",
    "metadata: { filter_metadata: { own: { clientSecret: s3cret-value } } }",
    "metadata: { filter_metadata: { own: { code: 'local password = \"s3cret-value\"' } } }",
    "# The old one: https://shop:s3cret-value@127.0.0.1/",
];

fn set_mode(folder: &Folder, name: &str, mode: u32) {
    fs::set_permissions(folder.0.path().join(name), Permissions::from_mode(mode)).unwrap();
}

fn mode_of_output(folder: &Folder) -> u32 {
    let output = folder.0.path().join("protected.yaml");
    output.metadata().unwrap().permissions().mode() & 0o777
}

fn put_bootstrap(folder: &Folder, line: &str) {
    let domains = "              domains:";
    let bootstrap = SHOP.replace(domains, &format!("              {line}\n{domains}"));

    assert_ne!(bootstrap, SHOP);
    folder.0.put("envoy.yaml", &bootstrap);
}

/// A folder with a private bootstrap, and an output that every user can read.
fn with_public_output() -> Folder {
    let folder = Folder::protected(&[REDIS]);
    set_mode(&folder, "envoy.yaml", 0o600);
    set_mode(&folder, "protected.yaml", 0o644);
    folder
}

#[test]
fn a_new_output_is_as_private_as_either_source() {
    for source in ["envoy.yaml", "idempotency.yaml"] {
        let folder = Folder::new(&[REDIS]);
        put_bootstrap(&folder, SECRETS[0]);
        set_mode(&folder, source, 0o600);

        folder.protect_offline().expect(0, "wrote protected.yaml");

        assert_eq!(mode_of_output(&folder), 0o600, "{source}");
    }
}

#[test]
fn a_wider_output_gets_no_secret_until_the_user_narrows_it() {
    let folder = with_public_output();

    for (secret, mode) in SECRETS.into_iter().zip([0o644, 0o640].into_iter().cycle()) {
        put_bootstrap(&folder, secret);
        set_mode(&folder, "protected.yaml", mode);

        let ended = without_writing(&folder, || folder.protect_offline())
            .expect(exit::FINDINGS, "run `chmod 600 protected.yaml`");
        assert!(!ended.err.contains("s3cret-value"), "{ended:?}");
        assert_eq!(mode_of_output(&folder), mode);
    }

    set_mode(&folder, "protected.yaml", 0o600);
    folder.protect_offline().expect(0, "wrote protected.yaml");
    assert_eq!(mode_of_output(&folder), 0o600);
}

#[test]
fn a_wider_output_keeps_its_mode_and_takes_accepted_text_of_either_source() {
    let folder = with_public_output();
    put_bootstrap(&folder, SECRETS[1]);
    folder
        .run("protect --offline --allow output-readable")
        .expect(0, "wrote protected.yaml");
    assert_eq!(mode_of_output(&folder), 0o644);

    // The output has no comment of the settings.
    set_mode(&folder, "idempotency.yaml", 0o600);
    folder.edit(
        "idempotency.yaml",
        "rules:",
        "# An unheard-of remark.\nrules:",
    );
    folder.protect_offline().expect(0, "wrote protected.yaml");
    folder.edit("idempotency.yaml", "rules:", "rules:\n- { name: refunds, match: { path: { prefix: /refunds } }, scope: [{ constant: pepper }] }");
    without_writing(&folder, || folder.protect_offline())
        .expect(exit::FINDINGS, "idempotency.yaml has new text");

    folder.edit(
        "idempotency.yaml",
        "rules:",
        "# validate --allow output-readable\nrules:",
    );
    folder.protect_offline().expect(0, "wrote protected.yaml");
}

#[test]
fn a_secret_that_the_same_users_can_read_already_is_no_reason_to_refuse() {
    let folder = with_public_output();
    put_bootstrap(&folder, SECRETS[0]);

    for (source_mode, output_mode) in [(0o640, 0o640), (0o600, 0o644)] {
        set_mode(&folder, "envoy.yaml", source_mode);
        set_mode(&folder, "protected.yaml", output_mode);

        folder.protect_offline().expect(0, "wrote protected.yaml");
    }
}
