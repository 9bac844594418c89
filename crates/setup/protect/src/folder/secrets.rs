//! Keeps the secrets of a private source out of an output that more users can read.
//!
//! `protect` never narrows an existing output, because Envoy may run as another user. It can't
//! refuse every edit of such a source either, so it looks for secrets by the names of their fields.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use envoy_yaml::{File, Node};
use regex_lite::Regex;
use serde_json::Value;

use crate::error::Error;

const GROUP_READS: u32 = 0o040;
const OTHERS_READ: u32 = 0o004;

/// In the name of a field, of a header or of a variable.
const SECRET_NAME: &str = "secret|passw|token|credential|authorization|private.?key|api.?key|access.?key|signing.?key|\
                           hmac|session.?ticket.?keys|pkcs12|^users$|^cookie$";
/// The fields whose text is the secret itself, wherever they are below a secret's name. Their
/// siblings only say where it is, or how it is used.
const CONTENT_FIELD: &str = "^(inline.?(string|bytes)|value|key|exact)$";
/// The fields that only name a secret, such as `token_endpoint`.
const REFERENCE_FIELD: &str =
    "(name|env|file|path|endpoint|url|uri|header|type|interval|in|only)s?$";

/// Fails if `source` has a secret that the existing `output` lacks, and would show to more users.
pub fn check(source: &File, output: &Path, last: Option<&File>) -> Result<(), Error> {
    let (Ok(of_source), Ok(of_output)) = (Path::new(&source.name).metadata(), output.metadata())
    else {
        return Ok(());
    };
    if !of_source.is_file() || !is_wider(&of_output, &of_source) {
        return Ok(());
    }

    let finder = Finder::new().map_err(|error| Error::usage(error.to_string()))?;
    let shown = last.map(|last| finder.secrets(last)).unwrap_or_default();
    if finder.secrets(source).is_subset(&shown) {
        return Ok(());
    }

    let source = &source.name;
    let output = output.display();
    Err(Error::usage(format!(
        "nothing was written, because {source} has a new secret, and {output} is readable by users who can't read \
         {source}\n  -> run `chmod 600 {output}`, and make sure that Envoy can still read that file, as it can under \
         our unit envoy-idempotency-run.service. Or keep the secret in a file of its own, which {source} names with \
         `filename`. If {source} has no secret, make it as readable as {output}"
    )))
}

/// Whether the modes let a user read `output`, but not `source`.
fn is_wider(output: &Metadata, source: &Metadata) -> bool {
    let is_source_for_group = source.mode() & GROUP_READS != 0 && source.gid() == output.gid();
    let is_wider_for_group = output.mode() & GROUP_READS != 0 && !is_source_for_group;

    source.mode() & OTHERS_READ == 0 && (output.mode() & OTHERS_READ != 0 || is_wider_for_group)
}

struct Finder {
    secret_name: Regex,
    content_field: Regex,
    reference_field: Regex,
    /// Finds a secret in any text, such as a script or a comment.
    in_text: Regex,
}

impl Finder {
    fn new() -> Result<Self, regex_lite::Error> {
        let in_text = [
            r"BEGIN[A-Z ]* PRIVATE KEY-----[^-]+",
            r"://[^/\s:@]*:[^/\s@]+@",
            r"\b(Bearer|Basic) [\w+/=.~-]{12,}",
            // A symmetric key of a JSON Web Key Set.
            r#""k"\s*:\s*"[^"]+""#,
            &format!(r#"(?i:{SECRET_NAME})\w*["']?\s*(=|,|":)\s*["'][^"'\s]{{8,}}["']"#),
        ];

        Ok(Self {
            secret_name: Regex::new(&format!("(?i){SECRET_NAME}"))?,
            content_field: Regex::new(&format!("(?i){CONTENT_FIELD}"))?,
            reference_field: Regex::new(&format!("(?i)(^|_){REFERENCE_FIELD}"))?,
            in_text: Regex::new(&in_text.join("|"))?,
        })
    }

    fn secrets(&self, file: &File) -> BTreeSet<String> {
        let text = file.lossy_text();
        let mut secrets = BTreeSet::new();

        for document in Node::parse_all(&text).unwrap_or_default() {
            self.search(&document.to_json(), "", false, &mut secrets);
        }

        // The output keeps the comments.
        let comments = text
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix('#'));
        self.search_text(&comments.collect::<String>(), &mut secrets);
        secrets
    }

    /// `field` is the name of `value`, and `is_below_secret` says that one of its parents is named
    /// like a secret.
    fn search(
        &self,
        value: &Value,
        field: &str,
        is_below_secret: bool,
        secrets: &mut BTreeSet<String>,
    ) {
        let is_named_secret = self.secret_name.is_match(field);

        match value {
            Value::Object(members) => {
                // As in `{ key: x-api-key, value: … }`.
                let label = members.get("key").or(members.get("name"));
                let label = label.and_then(Value::as_str).unwrap_or_default();
                let is_inside = is_below_secret || is_named_secret;
                let has_secret_label = !is_inside && self.secret_name.is_match(label);
                let is_secret = is_inside || has_secret_label;

                for (name, member) in members {
                    if !(has_secret_label && member.as_str() == Some(label)) {
                        self.search(member, name, is_secret, secrets);
                    }
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.search(item, field, is_below_secret, secrets);
                }
            }
            Value::String(text) => {
                let is_content = is_below_secret && self.content_field.is_match(field);
                if is_content || (is_named_secret && !self.reference_field.is_match(field)) {
                    secrets.insert(text.clone());
                }
                self.search_text(text, secrets);
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn search_text(&self, text: &str, secrets: &mut BTreeSet<String>) {
        let found = self.in_text.find_iter(text);
        secrets.extend(found.map(|secret| secret.as_str().to_owned()));
    }
}
