//! Follows each remedy that `--into` and `validate` print for a bootstrap, as the files in `rows/`
//! say.
//!
//! Each [`Row`] has a mistake, the message that it causes, and the change that the message advises.
//! With that change, the message must disappear, and no new one may appear.

mod row;

use envoy_model::meaning::remedy;
use idempotency_check::Code;
use testkit::files::files;

use self::row::{FOLDER, Generated, Row, Told};

/// The codes that only the resources of a mesh can get.
const OF_MESHES: [Code; 11] = [
    Code::Duplicate,
    Code::Namespace,
    Code::NoTarget,
    Code::NotInserted,
    Code::PatchTarget,
    Code::PolicyConflict,
    Code::Rollout,
    Code::RuleHosts,
    Code::StorePerPod,
    Code::StoreServiceToken,
    Code::UnknownKind,
];

/// The codes that only a running store, a folder or a start of `run` can cause.
const OF_DEPLOYMENTS: [Code; 6] = [
    Code::OutputReadable,
    Code::StoreDurability,
    Code::StoreEviction,
    Code::StorePersistence,
    Code::StoreReplica,
    Code::UnfilledVariable,
];

#[test]
fn each_remedy_ends_its_warning_and_causes_no_other() {
    let mut generated = Generated::default();
    let mut followed = Vec::new();
    let mut failures = Vec::new();

    for file in files(format!("{FOLDER}/rows"), "yaml") {
        for row in Row::read_all(&file) {
            match follow(&row, &mut generated) {
                Ok(message) => followed.push(message),
                Err(failure) => failures.push(format!("{}: {}: {failure}", row.says, row.remedy)),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));

    assert_each_code_and_remedy_has_a_row(&followed);
}

/// `followed` has the messages whose remedies have worked. They must include each code that a
/// single bootstrap can get, and each remedy for a route that falls back to inline.
fn assert_each_code_and_remedy_has_a_row(followed: &[String]) {
    let of_bootstraps = Code::ALL.iter().filter(|code| {
        !OF_MESHES.contains(code) && !OF_DEPLOYMENTS.contains(code) && !needs_against(**code)
    });
    let mut missing: Vec<String> = of_bootstraps.map(|code| format!("[{code}]")).collect();
    missing.extend(remedy::ALL.iter().map(ToString::to_string));
    missing.retain(|text| !followed.iter().any(|message| message.contains(text)));

    assert!(missing.is_empty(), "no row follows {missing:#?}");
}

fn needs_against(code: Code) -> bool {
    code.meaning().starts_with("With `--against`")
}

/// Returns the message whose remedy has worked, or says what has gone wrong.
fn follow(row: &Row, generated: &mut Generated) -> Result<String, String> {
    let before = row.with_mistake(generated)?;
    let Some(message) = before.find(&row.says, &row.remedy) else {
        return Err(format!("not among {:#?}", before.messages));
    };

    let Told {
        mut messages,
        is_detached,
        has_passed,
    } = row.with_remedy(message, generated)?;

    for text in &row.remains {
        let Some(index) = messages.iter().position(|message| message.contains(text)) else {
            return Err(format!("{text:?} doesn't remain among {messages:#?}"));
        };
        messages.remove(index);
    }
    if !messages.is_empty() || !has_passed {
        return Err(format!("the remedy leads to {messages:#?}"));
    }

    // The result must be detached unless the row says that it is inline.
    if is_detached == row.is_inline {
        return Err(format!("after the remedy, is_detached is {is_detached}"));
    }

    Ok(message.to_owned())
}
