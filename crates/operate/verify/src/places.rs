//! Finds the headers, query parameters and body fields in which the user's request has its key.
//! Each fresh key replaces their values.

use idempotency::config::{KeyPart, KeySource, Rule};
use idempotency::request::key_sources::places;
use idempotency::request::payload::Pointer;
use reqwest::header::{HeaderMap, HeaderName};

use crate::fields::{self, Field, Syntax};
use crate::options::Options;
use crate::request::Request;

/// How the name of a key ends. Others, such as `idempotency_ttl`, are settings.
const ENDINGS: [&str; 5] = ["key", "token", "id", "idempotency", "idempotence"];

/// How the names end that APIs and senders of webhooks give their keys, in lower case and without
/// punctuation.
const OTHER_NAMES: &str = "requestid requestkey requesttoken clienttoken operationid eventid messageid webhookid deliveryid \
    githubdelivery svixid txnid pspreference deduplicationid deduplicationkey dedupid dedupkey dedupekey";

/// The places that get the fresh keys.
#[derive(Default)]
pub struct Places {
    pub headers: Vec<HeaderName>,
    pub in_query: Vec<Field>,
    pub in_body: Vec<Field>,
    /// The one of `headers` that the request lacks.
    added: Option<HeaderName>,
    /// A place with an ordinary name, which some APIs use as their key.
    possible_key: Option<String>,
}

fn mentions_idempotency(name: &str) -> bool {
    name.to_ascii_lowercase().contains("idempoten")
}

/// Whether a name says that it is an idempotency key.
fn is_key_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    mentions_idempotency(&name)
        && ENDINGS
            .iter()
            .any(|ending| name.trim_end_matches(']').ends_with(ending))
}

/// Whether a name is one that some APIs use for their key, such as `request_id`.
fn may_be_key(name: &str) -> bool {
    let letters = name
        .to_ascii_lowercase()
        .replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    ["id", "ceid"].contains(&letters.as_str())
        || OTHER_NAMES.split(' ').any(|end| letters.ends_with(end))
}

/// Describes a header or field that may hold a key under an ordinary name. Most hold none, so this
/// leads to a warning and not to an error. An `id` nested in a JSON body doesn't count, since it
/// identifies something else.
fn find_possible_key(request: &Request, only_headers: bool) -> Option<String> {
    if let Some(name) = request
        .headers
        .keys()
        .find(|name| may_be_key(name.as_str()))
    {
        return Some(format!("the header {name}"));
    }

    if only_headers {
        return None;
    }
    let is_inner_id =
        |field: &Field| field.name == "id" && !["", "/id"].contains(&field.pointer.as_str());
    let mut fields = fields::parse_form(request.query())
        .into_iter()
        .chain(request.syntax().fields(&request.body));
    if let Some(field) = fields.find(|field| may_be_key(&field.name) && !is_inner_id(field)) {
        return Some(format!("the field {:?}", field.name));
    }

    let is_in_text = matches!(request.syntax(), Syntax::Opaque)
        && mentions_idempotency(&String::from_utf8_lossy(&request.body));
    is_in_text.then(|| "the body, which is neither JSON nor a form,".to_owned())
}

/// The header that gets the key if the request has none: the first source that is one header alone.
fn header_to_add(rule: &Rule, sources: &[KeySource]) -> Result<HeaderName, String> {
    let header = sources.iter().find_map(|source| match source.0.as_slice() {
        [KeyPart::Header(name)] => HeaderName::try_from(name).ok(),
        _ => None,
    });
    header.ok_or_else(|| {
        format!(
            "the request has no key that can be replaced: rule {} reads {}",
            rule.name,
            places(rule)
        )
    })
}

/// Fails if more than one field could be the key.
fn check_is_unambiguous(candidates: &[&Field]) -> Result<(), String> {
    if let [first, second, ..] = candidates {
        return Err(format!(
            "several fields could be the key, such as {:?} and {:?}; give a request with one",
            first.name, second.name
        ));
    }
    Ok(())
}

/// Fails for a header that mentions idempotency, but is not named like a key.
fn check_no_header_may_be_key(headers: &HeaderMap) -> Result<(), String> {
    for name in headers.keys() {
        if mentions_idempotency(name.as_str()) && !is_key_name(name.as_str()) {
            return Err(format!(
                "the header {name} may be a key; name the key's place with --key-header or --key-field"
            ));
        }
    }
    Ok(())
}

/// The header that the user has `named`, followed by the request's others with the name of a key.
fn key_headers(headers: &HeaderMap, named: Option<&HeaderName>) -> Vec<HeaderName> {
    let usual = headers
        .keys()
        .filter(|name| is_key_name(name.as_str()) && named != Some(*name));
    named.into_iter().chain(usual).cloned().collect()
}

impl Places {
    /// Finds the places from which the rule reads its key. Of several parts that make one key, only
    /// one is replaced. If the request has no key, the rule's header is added.
    pub fn from_rule(request: &Request, rule: &Rule) -> Result<Self, String> {
        let header_source = [KeySource(vec![KeyPart::Header(rule.header.clone())])];
        let sources = if rule.key_from.is_empty() {
            &header_source[..]
        } else {
            &rule.key_from
        };

        let mut all = Self::default();
        let mut taken = Vec::<&KeyPart>::new();

        for KeySource(parts) in sources {
            if parts.iter().all(|part| taken.contains(&part)) {
                continue;
            }
            let Some(chosen) = Self::from_key_parts(request, parts) else {
                continue;
            };

            taken.extend(parts);
            all.headers.extend(chosen.headers);
            all.in_query.extend(chosen.in_query);
            all.in_body.extend(chosen.in_body);
        }

        for fields in [&mut all.in_query, &mut all.in_body] {
            fields.sort_by_key(|field| field.value.start);
            fields.dedup_by_key(|field| field.value.start);
        }

        if taken.is_empty() {
            all.added = Some(header_to_add(rule, sources)?);
            all.headers.extend(all.added.clone());
        }

        Ok(all)
    }

    /// The place to replace among the parts of one key, if the request has them all. A name like
    /// that of a key wins.
    fn from_key_parts(request: &Request, parts: &[KeyPart]) -> Option<Self> {
        let found: Vec<_> = parts
            .iter()
            .map(|part| Self::from_key_part(request, part))
            .collect::<Option<_>>()?;

        let index = found
            .iter()
            .position(|(name, _)| may_be_key(name))
            .unwrap_or(0);
        found.into_iter().nth(index).map(|(_, places)| places)
    }

    /// The name and the place of a part of a key, if the request has it.
    fn from_key_part(request: &Request, part: &KeyPart) -> Option<(String, Self)> {
        let mut places = Self::default();

        let name = match part {
            KeyPart::Header(name) => {
                let mut headers = request.headers.keys();
                let header = headers.find(|header| header.as_str().eq_ignore_ascii_case(name))?;
                places.headers.push(header.clone());
                name.clone()
            }
            KeyPart::Query(name) => {
                let mut fields = fields::parse_form(request.query()).into_iter();
                places
                    .in_query
                    .push(fields.find(|field| field.name == *name)?);
                name.clone()
            }
            KeyPart::Body(pointer) => {
                let mut fields = request.syntax().fields(&request.body).into_iter();
                let field = fields.find(|field| {
                    field.pointer == pointer.as_str() || Pointer::for_field(&field.name) == *pointer
                })?;
                let name = field.name.clone();
                places.in_body.push(field);
                name
            }
            KeyPart::Property(_) | KeyPart::Protobuf(_) => return None,
        };

        Some((name, places))
    }

    /// Finds the places by the options and by usual names, or else adds `idempotency-key`. Fails if
    /// a guess could overwrite another value, or miss one whose name says that it is a key.
    pub fn find(request: &Request, options: &Options) -> Result<Self, String> {
        let headers = &request.headers;
        let mut in_query = fields::parse_form(request.query());
        let mut in_body = request.syntax().fields(&request.body);
        let is_named = |field: &Field| options.key_field.as_ref() == Some(&field.name);
        for fields in [&mut in_query, &mut in_body] {
            fields.retain(|field| is_named(field) || is_key_name(&field.name));
        }

        let (named, usual): (Vec<&Field>, Vec<&Field>) = in_query
            .iter()
            .chain(&in_body)
            .partition(|field| is_named(field));
        if options.key_field.is_some() && named.is_empty() {
            return Err(
                "the request has no query parameter, form field or JSON field that --key-field names"
                    .to_owned(),
            );
        }
        check_is_unambiguous(&named)?;
        check_is_unambiguous(&usual)?;
        if options.key_header.is_none() && options.key_field.is_none() {
            check_no_header_may_be_key(headers)?;
        }

        let mut names = key_headers(headers, options.key_header.as_ref());
        if names.is_empty() && named.is_empty() && usual.is_empty() {
            names.push(HeaderName::from_static("idempotency-key"));
        }
        let added = names
            .iter()
            .find(|name| !headers.contains_key(*name))
            .cloned();

        let possible_key = find_possible_key(request, options.key_header.is_some());
        Ok(Self {
            headers: names,
            in_query,
            in_body,
            added,
            possible_key,
        })
    }

    pub const fn is_only_headers(&self) -> bool {
        self.in_query.is_empty() && self.in_body.is_empty()
    }

    /// Tells the user, before anything is sent, which places get fresh keys and what is sent as it
    /// is.
    pub fn in_words(&self) -> String {
        let headers = self
            .headers
            .iter()
            .filter(|name| self.added.as_ref() != Some(*name))
            .map(|name| format!("the header {name}"));
        let parameters = self
            .in_query
            .iter()
            .map(|field| format!("the parameter {:?}", field.name));
        let fields = self
            .in_body
            .iter()
            .map(|field| format!("the field {:?}", field.name));
        let replaced: Vec<_> = headers.chain(parameters).chain(fields).collect();

        let added = self
            .added
            .as_ref()
            .map(|name| format!(" The header {name} is added."))
            .unwrap_or_default();

        if replaced.is_empty() {
            let such = self
                .possible_key
                .as_ref()
                .map(|place| format!(", such as {place},"))
                .unwrap_or_default();
            format!(
                "No key was found in the request.{added} A key in any other place{such} is sent as it is: name that place \
                 with --key-header or --key-field, or in the rule of the configuration."
            )
        } else {
            format!(
                "Fresh keys replace {}.{added} All else is sent as it is.",
                replaced.join(" and ")
            )
        }
    }
}
