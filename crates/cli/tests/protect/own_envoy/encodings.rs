//! Files that were saved with a byte order mark or with CRLF give the same result as clean ones.

use std::fs;

use testkit::exit;

use super::super::{Folder, REDIS, RULES};
use super::Shop;

const INPUTS: [&str; 2] = ["envoy.yaml", "idempotency.yaml"];

type Form = fn(&str) -> Vec<u8>;

const FORMS: [Form; 4] = [
    |text| text.replace('\n', "\r\n").into(),
    |text| format!("\u{feff}{text}").into(),
    |text| utf16(text).flat_map(u16::to_be_bytes).collect(),
    as_powershell,
];

fn utf16(text: &str) -> impl Iterator<Item = u16> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16())
}

/// What `>` writes in Windows PowerShell.
fn as_powershell(text: &str) -> Vec<u8> {
    let text = text.replace('\n', "\r\n");
    utf16(&text).flat_map(u16::to_le_bytes).collect()
}

fn save_as(form: Form, folder: &Folder, names: &[&str]) {
    for name in names {
        fs::write(folder.0.path().join(name), form(&folder.text(name))).unwrap();
    }
}

#[test]
fn each_command_writes_the_same_files() {
    let results = |form: Form| {
        let folder = Folder::new(&[REDIS]);
        folder.0.put("rules.yaml", RULES);
        save_as(form, &folder, &INPUTS);
        save_as(form, &folder, &["rules.yaml"]);

        let into = "envoy-snippet rules.yaml --into envoy.yaml --redis 127.0.0.1:1";
        let mut results = Vec::new();
        for line in ["protect --offline", "validate", into] {
            results.push(folder.run(line).expect(0, "").out.clone());
        }
        results.push(folder.text("protected.yaml"));
        results.concat().replace("\r\n", "\n")
    };

    let clean = results(|text| text.into());
    for form in FORMS {
        assert_eq!(results(form), clean);
    }
}

#[test]
fn a_file_that_is_not_text_is_named() {
    let latin1: Form = |text| [text.as_bytes(), b"# Gr\xfc\xdfe\n"].concat();
    let without_mark: Form = |text| as_powershell(text).split_off(2);

    for name in INPUTS {
        for form in [latin1, without_mark] {
            let folder = Folder::new(&[REDIS]);
            save_as(form, &folder, &[name]);

            folder
                .protect_offline()
                .expect(exit::USAGE, &format!("{name}: line "))
                .expect(exit::USAGE, "save the file as UTF-8");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_refuses_an_unfilled_variable() {
    for form in FORMS {
        let shop = Shop::new("embedded", false).await;
        shop.add_route_for_api_key();
        save_as(form, &shop.folder, &INPUTS);
        shop.protect();
        save_as(form, &shop.folder, &["protected.yaml"]);

        let message = "nothing has filled in the variable ${API_KEY}";
        shop.assert_refused(shop.command(&[]), message).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_serves_from_files_in_utf16() {
    let shop = Shop::new("embedded", false).await;
    let settings = shop.folder.text("idempotency.yaml");
    save_as(as_powershell, &shop.folder, &INPUTS);
    save_as(as_powershell, &shop.folder, &["protected.yaml"]);

    let run = shop.start(&[]).await;
    let first = shop.pay("order-1").await;

    let changed = format!("{settings}  max_request_body_bytes: 2MiB\n");
    shop.folder.0.put("idempotency.yaml", &changed);
    save_as(as_powershell, &shop.folder, &["idempotency.yaml"]);
    shop.folder.run("protect").expect(0, "wrote protected.yaml");

    assert!(
        shop.pay("order-1").await.replays(&first),
        "{}",
        run.output()
    );
    assert_eq!(shop.service.executions_of("order-1"), 1);
    super::stop(run).await;
}
