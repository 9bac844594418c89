//! The format of the files in `rows/`, and the commands that a row runs.
//!
//! A row fills slots, which are the lines `$NAME` of `envoy.yaml` and `idempotency.yaml` in this
//! folder. The slot `flags` holds flags of `--into`, and a slot with a dot in its name is another
//! file.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use testkit::cli::run_in;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;

pub const FOLDER: &str = "crates/cli/tests/configuration/into/remedies";
/// How often a line of a slot is repeated if it has `$N`, which is then its number.
const MANY: usize = 550;

type Slots = BTreeMap<String, String>;
/// Each replaces the first occurrence of a text.
type Edits = Vec<(String, String)>;

/// A warning or a refusal, and what a user does about it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    /// A part of the message.
    pub says: String,
    /// The part of the message that the row follows.
    pub remedy: String,
    /// The slots that differ from `slots.yaml`.
    #[serde(default)]
    given: Slots,
    /// The slots that the remedy changes.
    #[serde(default)]
    then: Slots,
    /// Whether the remedy adds each `--vouch-for` of the message.
    #[serde(default)]
    vouches: bool,
    /// A file of the repository that takes the place of the generated one.
    file: Option<String>,
    /// With these edits of the generated file, the message is one of `validate`.
    mistake: Option<Edits>,
    /// The remedy's edits. Without any, it leads to the file as it is generated.
    #[serde(default)]
    mend: Edits,
    /// Further flags of `validate`.
    #[serde(default)]
    validate: String,
    /// A part of each message that the remedy doesn't promise to end.
    #[serde(default)]
    pub remains: Vec<String>,
    /// Whether the result has no route in an execution listener.
    #[serde(default)]
    pub is_inline: bool,
}

/// The results of `--into` for the slots that have occurred, since many rows share theirs.
#[derive(Default)]
pub struct Generated(BTreeMap<Slots, (Told, String)>);

/// The result of a command.
#[derive(Clone)]
pub struct Told {
    pub messages: Vec<String>,
    pub has_passed: bool,
    pub is_detached: bool,
}

impl Row {
    pub fn read_all(file: &Path) -> Vec<Self> {
        serde_json::from_value(parse_yaml(&read(file)))
            .unwrap_or_else(|error| panic!("{}: {error}", file.display()))
    }

    /// Returns what the command says before the remedy.
    pub fn with_mistake(&self, generated: &mut Generated) -> Result<Told, String> {
        let edits = self.mistake.clone().unwrap_or_default();
        self.run(&self.slots(), &edits, self.file.as_deref(), generated)
    }

    /// Returns what the command says after the remedy of this message.
    pub fn with_remedy(&self, message: &str, generated: &mut Generated) -> Result<Told, String> {
        let mut slots = self.slots();
        slots.extend(self.then.clone());

        if self.vouches {
            let flags = slots.get_mut("flags").unwrap();
            for rest in message.split("--vouch-for '").skip(1) {
                *flags += &format!(" --vouch-for {}", rest.split('\'').next().unwrap());
            }
        }

        if self.mend.is_empty() {
            return self.run(&slots, &Edits::new(), None, generated);
        }
        let edits = [self.mistake.clone().unwrap(), self.mend.clone()].concat();
        self.run(&slots, &edits, self.file.as_deref(), generated)
    }

    fn slots(&self) -> Slots {
        let defaults = parse_yaml(&read(format!("{FOLDER}/slots.yaml")));
        let mut slots: Slots = serde_json::from_value(defaults).unwrap();

        slots.extend(self.given.clone());
        slots
    }

    /// Runs `--into` with these slots. For a row with a `mistake`, it then edits the result, or
    /// `file`, and runs `validate` on that.
    fn run(
        &self,
        slots: &Slots,
        edits: &Edits,
        file: Option<&str>,
        generated: &mut Generated,
    ) -> Result<Told, String> {
        let scratch = Scratch::with_files(&[("a.wasm", ""), ("a.so", "")]);
        for name in ["envoy.yaml", "idempotency.yaml"] {
            scratch.put(name, &fill(&read(format!("{FOLDER}/{name}")), slots));
        }
        for (name, text) in slots.iter().filter(|(name, _)| name.contains('.')) {
            scratch.put(name, &expand(text));
        }

        let (told, output) = generated
            .0
            .entry(slots.clone())
            .or_insert_with(|| generate(&scratch, &slots["flags"]))
            .clone();
        if self.mistake.is_none() {
            return Ok(told);
        }

        let mut text = file.map_or(output, read);
        for (from, to) in edits {
            if !text.contains(from) {
                return Err(format!("no {from:?} to edit after {:#?}", told.messages));
            }
            text = text.replacen(from, &expand(to), 1);
        }
        validate(&scratch, &text, &self.validate)
    }
}

impl Told {
    pub fn find(&self, says: &str, remedy: &str) -> Option<&str> {
        self.messages
            .iter()
            .map(String::as_str)
            .find(|message| message.contains(says) && message.contains(remedy))
    }
}

/// Puts each slot's text in place of its line, with that line's indentation.
fn fill(template: &str, slots: &Slots) -> String {
    let mut text = String::new();

    for line in template.lines() {
        let Some((indentation, name)) = line.split_once('$') else {
            text += &format!("{line}\n");
            continue;
        };
        for slot_line in slots[name].lines() {
            let count = if slot_line.contains("$N") { MANY } else { 1 };
            for number in 0..count {
                let numbered = expand(slot_line).replace("$N", &number.to_string());
                text += &format!("{indentation}{numbered}\n");
            }
        }
    }

    text
}

/// Writes out the abbreviations of long type names.
fn expand(text: &str) -> String {
    text.replace("$HTTP", "$EXT.filters.http")
        .replace("$EXT", "type.googleapis.com/envoy.extensions")
        .replace(
            "$OPTIONS",
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
        )
}

/// Runs `--into`. Also returns the generated file, which is empty after a refusal.
fn generate(scratch: &Scratch, flags: &str) -> (Told, String) {
    let module = if flags.contains("native") {
        "a.so"
    } else {
        "a.wasm"
    };
    let line =
        format!("envoy-snippet idempotency.yaml --into envoy.yaml --module {module} {flags}");
    let ended = run_in(scratch.path(), &Vec::from_iter(line.split_whitespace()));

    // An indented line continues its message. The list of changes has no warnings, and is dropped.
    let mut messages: Vec<String> = Vec::new();
    for line in ended.err.lines() {
        match messages.last_mut() {
            Some(message) if line.starts_with(' ') => *message += line,
            _ => messages.push(line.to_owned()),
        }
    }
    messages.retain(|message| !message.starts_with("in the result: "));

    let told = Told {
        messages,
        has_passed: ended.code == 0,
        is_detached: ended.code == 0 && has_detached_route(&ended.out),
    };
    (told, ended.out)
}

fn validate(scratch: &Scratch, text: &str, flags: &str) -> Result<Told, String> {
    scratch.put("protected.yaml", text);
    // The shipped files have no authentication. The rows on scopes are about `--into`.
    let line = format!("validate protected.yaml --json --allow scope-forgeable {flags}");
    let ended = run_in(scratch.path(), &Vec::from_iter(line.split_whitespace()));
    if ended.code > 1 {
        return Err(format!("{ended:?}"));
    }

    let mut messages = Vec::new();
    for file in ended.json()["files"].as_array().unwrap() {
        for finding in file["findings"].as_array().unwrap() {
            let [message, code, advice] =
                ["message", "code", "advice"].map(|name| finding[name].as_str().unwrap());
            messages.push(format!("{message} [{code}] -> {advice}"));
        }
    }

    Ok(Told {
        messages,
        has_passed: ended.code == 0,
        is_detached: has_detached_route(text),
    })
}

/// Whether an execution listener has routes.
fn has_detached_route(bootstrap: &str) -> bool {
    let bootstrap = parse_yaml(bootstrap);
    let listeners = bootstrap["static_resources"]["listeners"].as_array();

    listeners.into_iter().flatten().any(|listener| {
        let manager: &Value = &listener["filter_chains"][0]["filters"][0]["typed_config"];
        let has_routes =
            manager["rds"].is_object() || manager["route_config"]["virtual_hosts"].is_array();
        manager["http_filters"][0]["name"] == "execution_report" && has_routes
    })
}
