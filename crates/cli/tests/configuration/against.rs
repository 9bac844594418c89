//! The arguments of `validate --against`, and standard input on either side.

use testkit::cli::{Cli, run};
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
    let reordered = edit(old, "x-a }, { header: x-b", "x-b }, { header: x-a");
    validate(&reordered, &[])
        .expect(
            1,
            "error[changed-scope] line 5, rules[0].scope: requests of rule pay would get another scope",
        )
        .expect(1, "list the parts in their old order");
    validate(&format!("{old}  namespace: new\n"), &[]).expect(1, "at most 48h (failed_ttl)");
    validate(&reordered, &["--allow", "changed-scope"]).expect(0, "");
    Cli::new(&["validate", &file, "--against", "-"])
        .input(reordered.as_bytes())
        .run()
        .expect(1, "changed-scope");
    run(&["validate", "-", "--against", "-"]).expect(2, "standard input");
    run(&["validate", &file, "--against", "absent.yaml"]).expect(2, "absent.yaml");
}
