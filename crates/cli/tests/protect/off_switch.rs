//! The command with which the guides switch the filter off.

use std::process::Command;

use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;

use super::{Folder, SHOP};

const INIT: &str =
    "init --envoy envoy.yaml --store embedded --scope header:x-account-id --path /payments";

#[test]
fn it_works_with_and_without_a_line_for_the_mode() {
    for mode in ["enforce", "shadow"] {
        let folder = Folder(Scratch::with_files(&[("envoy.yaml", SHOP)]));
        folder.run(&format!("{INIT} --mode {mode}")).expect(0, "");
        let written = folder.text("idempotency.yaml");
        let mut expected = parse_yaml(&written);
        expected["defaults"]["mode"] = "off".into();

        let page = read("docs/deploy/envoy.md");
        let is_switch = |line: &&str| line.starts_with("sed ") && line.contains(r#""off""#);
        let switch = page.lines().find(is_switch).unwrap();
        folder.0.put("idempotency.yaml", &written);

        let mut shell = Command::new("sh");
        shell.args(["-c", switch]).current_dir(folder.0.path());
        assert!(shell.status().unwrap().success());

        let settings = folder.text("idempotency.yaml");
        assert_eq!(parse_yaml(&settings), expected);
        assert_eq!(settings.matches("\n  mode:").count(), 1);
    }
}
