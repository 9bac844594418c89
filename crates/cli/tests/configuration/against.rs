//! The arguments of `validate --against`, and standard input on either side.
//!
//! `validate NEW --against OLD` reports the changes that would harm a retry of an earlier request.

use testkit::cli::{Cli, run};
use testkit::exit;
use testkit::manifests::edit;
use testkit::scratch::Scratch;

#[test]
fn a_finding_has_its_line_and_the_safe_way_and_can_be_allowed() {
    let old = "store: { shared_data: {} }\nrules:\n- name: pay\n  failed_ttl: 48h\n  scope: [{ header: x-a }, { header: x-b }]\n";
    let scratch = Scratch::new();
    let file = scratch.put("old.yaml", old);
    let validate = |new: &str, more: &[&str]| {
        Cli::new(&[&["validate", "-", "--against", &file], more].concat())
            .input(new.as_bytes())
            .run()
    };

    // The parts of a scope are hashed in their order, so a swap loses the records.
    let reordered = edit(old, "x-a }, { header: x-b", "x-b }, { header: x-a");
    validate(&reordered, &[])
        .expect(
            exit::FINDINGS,
            "error[changed-scope] line 5, rules[0].scope: requests of rule pay would get another scope",
        )
        .expect(exit::FINDINGS, "list the parts in their old order");

    // Another namespace loses them too. The message says for how long that matters.
    validate(&format!("{old}  namespace: new\n"), &[])
        .expect(exit::FINDINGS, "at most 48h (failed_ttl)");
    validate(&reordered, &["--allow", "changed-scope"]).expect(0, "");

    // The old file may come from standard input too, but not both, and it must exist.
    Cli::new(&["validate", &file, "--against", "-"])
        .input(reordered.as_bytes())
        .run()
        .expect(exit::FINDINGS, "changed-scope");
    run(&["validate", "-", "--against", "-"]).expect(exit::USAGE, "standard input");
    run(&["validate", &file, "--against", "absent.yaml"]).expect(exit::USAGE, "absent.yaml");
}
