//! Refuses a template whose variables nobody has filled in. Envoy would take `${API_KEY}` for the
//! key, so that whoever sends this text gets in.

use envoy_yaml::{File, InputError, Node, Span};

use crate::codes::Code;
use crate::report::acceptance::accepting_comment;
use crate::report::allow::{allowed_by_comments, is_allowed};
use crate::report::{Finding, Severity};

/// Fails if a key or a value of `file` has a variable, unless a comment in `file` or in one of the
/// `sources` from which it was made accepts that.
pub fn check_filled_in(file: &File, sources: &[&File]) -> Result<(), InputError> {
    let mut allowed = allowed_by_comments(&file.bytes);
    for source in sources {
        allowed.extend(allowed_by_comments(&source.bytes));
    }

    // A file that can't be parsed has its own error.
    let text = file.lossy_text();
    let mut variables = Vec::new();
    for document in &Node::parse_all(&text).unwrap_or_default() {
        collect_variables(document, &mut variables);
    }

    let settings = sources.first().unwrap_or(&file);
    let refusals: Vec<String> = variables
        .iter()
        .map(|variable| variable.finding(&file.name, &settings.name))
        .filter(|finding| !is_allowed(finding, &file.name, &allowed))
        .map(|finding| finding.describe())
        .collect();

    if refusals.is_empty() {
        return Ok(());
    }
    Err(InputError(refusals.join("\n")))
}

/// The first use of a variable.
struct Variable {
    name: String,
    span: Span,
}

impl Variable {
    /// Its place is the variable's name, so that a comment can accept one and not the others.
    fn finding(&self, file: &str, settings: &str) -> Finding {
        let Self { name, span } = self;
        let code = Code::UnfilledVariable;
        let comment = accepting_comment(&format!("{code}@{name}"));

        Finding::new(
            Severity::Error,
            code,
            (name, *span),
            format!(
                "{file}: line {}: nothing has filled in the variable ${{{name}}}, so Envoy would take that text for \
                 its value",
                span.line
            ),
            format!(
                "fill in your template first, for example with `envsubst`. If the text is no variable, as in Lua or in \
                 a response's body, add `{comment}` to {settings}, on a line of its own"
            ),
        )
    }
}

fn collect_variables(node: &Node, variables: &mut Vec<Variable>) {
    let keys = node.members().iter().map(|(key, _)| key.as_str());

    for name in keys.chain(node.text()).flat_map(variable_names) {
        if !idempotency::config::is_placeholder(name)
            && variables.iter().all(|known| known.name != name)
        {
            variables.push(Variable {
                name: name.to_owned(),
                span: node.span(),
            });
        }
    }
    for child in node.children() {
        collect_variables(child, variables);
    }
}

/// Finds `${NAME}` and `${NAME:-default}` anywhere. `$NAME` counts only in capitals and as the
/// whole text, because hashes of passwords and paths such as `/$batch` have a `$` too.
fn variable_names(text: &str) -> Vec<&str> {
    let bare = text
        .strip_prefix('$')
        .filter(|name| is_name(name) && !name.contains(char::is_lowercase));

    let in_braces = text.split("${").skip(1).filter_map(|rest| {
        let (inside, _) = rest.split_once('}')?;
        inside.split([':', '-', '?', '=', '+']).next()
    });
    in_braces.filter(|name| is_name(name)).chain(bare).collect()
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> File {
        File {
            name: "a.yaml".to_owned(),
            bytes: text.into(),
        }
    }

    #[test]
    fn each_spelling_of_a_variable_is_named() {
        for text in [
            "exact: ${KEY}",
            "exact: 'Bearer ${KEY}'",
            "exact: ${KEY:-s3cret}",
            "exact: $KEY",
            "${KEY}: 1",
            r#"{ "list": [{ "exact": "${detail} ${KEY}" }] }"#,
            "# validate --allow unfilled-variable@OTHER\nexact: ${OTHER}${KEY}",
            "# validate --allow unread-value\nexact: ${KEY}",
        ] {
            let message = check_filled_in(&file(text), &[]).unwrap_err().0;

            assert!(message.contains("the variable ${KEY},"), "{message}");
            assert_eq!(message.matches("[unfilled-variable]").count(), 1);
            assert!(!message.contains("s3cret"), "{message}");
        }
    }

    #[test]
    fn comments_and_other_uses_of_a_dollar_are_no_variables() {
        for text in [
            "# ${KEY}\nexact: a # ${KEY}",
            r"regex: '^/a/(\d+)${1}$'",
            r"substitution: '/${1}/\2/$1'",
            "format: '%REQ(:PATH)% $%BYTES_SENT% ${}'",
            "users: 'ann:$apr1$SALT$HASH'",
            "prefix: /$batch",
            "body: 'Try again in ${retry_after} s'",
            "# validate --allow unfilled-variable\nexact: ${KEY}",
            "# validate --allow unfilled-variable@name\nbody: 'Hello ${name}'",
        ] {
            assert!(check_filled_in(&file(text), &[]).is_ok(), "{text}");
        }
    }
}
