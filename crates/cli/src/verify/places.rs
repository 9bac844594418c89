//! Where the user's request has its key.

use reqwest::header::{HeaderMap, HeaderName};

use super::args::Args;
use super::fields::Field;

/// How the name of a key ends. Others, such as `idempotency_ttl`, are settings.
const ENDINGS: [&str; 5] = ["key", "token", "id", "idempotency", "idempotence"];

/// The places that get the fresh keys.
pub struct Places {
    pub headers: Vec<HeaderName>,
    pub in_query: Vec<Field>,
    pub in_body: Vec<Field>,
    /// The one of `headers` that the request lacks.
    added: Option<HeaderName>,
}

fn is_related(name: &str) -> bool {
    name.to_ascii_lowercase().contains("idempoten")
}

fn is_key(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    is_related(&name) && ENDINGS.iter().any(|ending| name.trim_end_matches(']').ends_with(ending))
}

impl Places {
    /// Fails where a guess could send the user's key, or overwrite another value.
    pub fn find(
        headers: &HeaderMap,
        mut in_query: Vec<Field>,
        mut in_body: Vec<Field>,
        args: &Args,
    ) -> Result<Self, String> {
        let is_named = |field: &Field| args.key_field.as_ref() == Some(&field.name);
        for fields in [&mut in_query, &mut in_body] {
            fields.retain(|field| is_named(field) || is_key(&field.name));
        }
        let (named, usual): (Vec<&Field>, Vec<&Field>) =
            in_query.iter().chain(&in_body).partition(|field| is_named(field));
        if args.key_field.is_some() && named.is_empty() {
            return Err(
                "the request has no query parameter, form field or JSON member that --key-field names"
                    .to_owned(),
            );
        }
        if let ([one, other, ..], _) | (_, [one, other, ..]) = (named.as_slice(), usual.as_slice()) {
            return Err(format!(
                "several fields could be the key, such as {:?} and {:?}; give a request with one",
                one.name, other.name
            ));
        }
        if args.key_header.is_none()
            && args.key_field.is_none()
            && let Some(name) =
                headers.keys().find(|name| is_related(name.as_str()) && !is_key(name.as_str()))
        {
            return Err(format!(
                "the header {name} may be a key; name the key's place with --key-header or --key-field"
            ));
        }
        let own =
            headers.keys().filter(|name| is_key(name.as_str()) && args.key_header.as_ref() != Some(*name));
        let mut names: Vec<_> = args.key_header.iter().chain(own).cloned().collect();
        if names.is_empty() && named.is_empty() && usual.is_empty() {
            names.push(HeaderName::from_static("idempotency-key"));
        }
        let added = names.iter().find(|name| !headers.contains_key(*name)).cloned();
        Ok(Self { headers: names, in_query, in_body, added })
    }

    /// What the user must know before anything is sent.
    pub fn in_words(&self) -> String {
        let own = self.headers.iter().filter(|name| self.added.as_ref() != Some(*name));
        let replaced: Vec<_> = own
            .map(|name| format!("the header {name}"))
            .chain(self.in_query.iter().map(|field| format!("the parameter {:?}", field.name)))
            .chain(self.in_body.iter().map(|field| format!("the field {:?}", field.name)))
            .collect();
        let added =
            self.added.as_ref().map(|name| format!(" The header {name} is added.")).unwrap_or_default();
        if replaced.is_empty() {
            format!(
                "No key was found in the request.{added} A key in any other place is sent as it is: name it with --key-header \
                 or --key-field."
            )
        } else {
            format!("Fresh keys replace {}.{added} All else is sent as it is.", replaced.join(" and "))
        }
    }
}
