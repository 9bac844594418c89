//! `envoy-snippet --against` correctly predicts what an edit of a team's files does to a retry.
//!
//! For each edit of `edits.yaml`, a payment is made through the original file, and retried through
//! the edited one. The prediction must match what happens to the retry: see [`judge`]. One Envoy
//! serves the original files and another the edited ones, and both share one Redis.

mod edit;
mod fleet;
mod servers;

use serde_json::Value;
use testkit::Wasm;
use testkit::cli::run_in;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;

use self::edit::{Authentication, Edit};
use self::fleet::{Fleet, Payment};
use self::servers::Servers;

/// The least number of edits behind the first kind of authentication. Fewer would mean that
/// `edits.yaml` was not read in full.
const MIN_EDITS: usize = 30;
/// At most one in this many harmless edits may get a warning.
const HARMLESS_PER_WARNING: usize = 10;

/// What the comparison says of an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Quiet,
    Warning,
    Error,
}

/// What happens to the retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Replayed,
    Refused,
    RanAgain,
}

/// An edit behind one kind of authentication.
struct Case<'a> {
    edit: &'a Edit,
    authentication: Authentication,
    /// The index of the running file that it replaces.
    running: usize,
    verdict: Verdict,
    protected: Value,
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_jwt_authn_the_comparison_says_what_an_edit_does_to_a_retry() {
    assert_verdicts_hold([Authentication::Jwt, Authentication::Claim]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_ext_authz_the_comparison_says_what_an_edit_does_to_a_retry() {
    assert_verdicts_hold([Authentication::Grpc, Authentication::Http]).await;
}

async fn assert_verdicts_hold(kinds: [Authentication; 2]) {
    let servers = Servers::start().await;
    let edits = Edit::all(&servers);

    // The running files begin with the unedited one of each kind. An edit with `before` adds its
    // own.
    let unedited = kinds.map(|kind| protect(&Edit::default(), kind, "", &servers).1);
    let mut running = Vec::from(unedited);

    let mut cases = Vec::new();
    for (unedited_index, authentication) in kinds.into_iter().enumerate() {
        for edit in edits.iter().filter(|edit| edit.is_behind(authentication)) {
            let mut running_index = unedited_index;
            if let Some(before) = &edit.before {
                running_index = running.len();
                running.push(protect(before, authentication, "", &servers).1);
            }

            let old = running[running_index].to_string();
            let (verdict, protected) = protect(edit, authentication, &old, &servers);
            cases.push(Case {
                edit,
                authentication,
                running: running_index,
                verdict,
                protected,
            });
        }
    }
    assert!(cases.iter().filter(|case| case.running == 0).count() >= MIN_EDITS);

    let before = Fleet::start(&Vec::from_iter(&running)).await;
    let after = Fleet::start(&Vec::from_iter(cases.iter().map(|case| &case.protected))).await;
    let mut results = Vec::new();
    for (index, case) in cases.iter().enumerate() {
        let outcome = retry_across(case, index, [&before, &after], &servers).await;
        results.push((case, outcome));
    }

    let mut faults = judge(&results);
    faults.extend(differences_from_dump(&after).await);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Runs the guide's script on the edited files, against the text of the running one. After an
/// error, runs it again with `--allow`. Returns the verdict and the protected file.
fn protect(
    edit: &Edit,
    authentication: Authentication,
    running: &str,
    servers: &Servers,
) -> (Verdict, Value) {
    let files = edit.files(authentication, servers);
    let folder = Scratch::with_files(&[
        ("envoy.yaml", &format!("{:#}", files.envoy)),
        ("idempotency.yaml", &format!("{:#}", files.rules)),
        ("protected.yaml", running),
    ]);
    let script = format!(
        "envoy-snippet idempotency.yaml --into envoy.yaml --redis {} --against protected.yaml --output protected.yaml --json {}",
        servers.redis.addr(),
        edit.flags
    );
    let module = Wasm::Dist.path();
    let mut arguments: Vec<&str> = script.split_whitespace().collect();
    arguments.extend(["--module", module.to_str().unwrap()]);

    let ended = run_in(folder.path(), &arguments);
    assert!(ended.code <= 1, "{}: {ended:#?}", edit.name);
    let report = ended.json();
    let findings = report["findings"].as_array().unwrap();

    let verdict = if ended.code == 1 {
        for finding in findings {
            arguments.extend(["--allow", finding["code"].as_str().unwrap()]);
        }
        run_in(folder.path(), &arguments).expect(0, "");
        Verdict::Error
    } else if findings.is_empty() {
        Verdict::Quiet
    } else {
        Verdict::Warning
    };

    let protected = std::fs::read_to_string(folder.path().join("protected.yaml")).unwrap();
    (verdict, parse_yaml(&protected))
}

/// Pays through the running file, and retries through the edited one, which has this index.
async fn retry_across(
    case: &Case<'_>,
    index: usize,
    [before, after]: [&Fleet; 2],
    servers: &Servers,
) -> Outcome {
    let key = format!("payment-{index}");
    let runs = || {
        let service = &servers.service;
        service.executions(|seen| seen.header("x-payment") == Some(&key))
    };
    let mut payment = Payment {
        path: case.edit.path.as_deref().unwrap_or("/payments"),
        key: &key,
        tls: None,
    };

    let first = before.pay(case.running, &payment).await;
    assert_eq!((first, runs()), (200, 1), "{}", case.edit.name);

    payment.tls = case.edit.has_tls().then_some(&servers.tls);
    let retry = after.pay(index, &payment).await;

    if runs() > 1 {
        Outcome::RanAgain
    } else if retry == first {
        Outcome::Replayed
    } else {
        Outcome::Refused
    }
}

/// Prints the counts, and returns what is wrong.
fn judge(results: &[(&Case<'_>, Outcome)]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut needless = Vec::new();

    for &(case, outcome) in results {
        let Case {
            edit,
            authentication,
            verdict,
            ..
        } = *case;

        // `is_shown` marks an edit whose files alone show that a retry runs again, so it needs an
        // error. Another harmful edit needs at least a warning. A harmless one must get no error.
        let is_right = match outcome {
            Outcome::RanAgain if edit.is_shown => verdict == Verdict::Error,
            Outcome::RanAgain | Outcome::Refused => verdict > Verdict::Quiet && !edit.is_shown,
            Outcome::Replayed => verdict < Verdict::Error && !edit.is_shown,
        };

        if !is_right {
            let name = &edit.name;
            faults.push(format!(
                "{authentication:?}, {name}: {verdict:?}, but {outcome:?}"
            ));
        }
        if (outcome, verdict) == (Outcome::Replayed, Verdict::Warning) {
            needless.push(&edit.name);
        }
    }

    let with_outcome = |wanted| {
        results
            .iter()
            .filter(|(_, outcome)| *outcome == wanted)
            .count()
    };
    let with_verdict = |wanted| {
        results
            .iter()
            .filter(|(case, _)| case.verdict == wanted)
            .count()
    };
    let harmless = with_outcome(Outcome::Replayed);
    println!(
        "{} edits, {} ran again, {} refused; {} errors, {} warnings, needless: {needless:?}",
        results.len(),
        with_outcome(Outcome::RanAgain),
        with_outcome(Outcome::Refused),
        with_verdict(Verdict::Error),
        with_verdict(Verdict::Warning),
    );

    if needless.len() * HARMLESS_PER_WARNING > harmless {
        faults.push(format!(
            "of {harmless} harmless edits, these warn: {needless:?}"
        ));
    }
    faults
}

/// Compares the file that has all edits with Envoy's dump of it, which must give no finding.
async fn differences_from_dump(fleet: &Fleet) -> Vec<String> {
    let folder = Scratch::with_files(&[
        ("envoy.json", &format!("{:#}", fleet.bootstrap)),
        ("dump.json", &fleet.envoy.admin_get("/config_dump").await),
    ]);
    let file = envoy_yaml::File::read(&folder.path().join("envoy.json")).unwrap();
    let dump = folder.path().join("dump.json");

    let baseline = idempotency_protect::commands::snippet::Baseline {
        replaced: None,
        against: &[dump],
        allow: &[],
    };
    let compared =
        idempotency_protect::commands::snippet::compare(baseline, &file.lossy_text(), Vec::new());
    let findings = compared.unwrap().0.findings().into_iter();
    findings
        .map(|finding| format!("against the dump: {}: {}", finding.path, finding.message))
        .collect()
}
