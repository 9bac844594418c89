//! Reads the text, the links and the form of a page of the console.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex_lite::Regex;

use crate::client::Response;
use crate::record::PREFIX;

static TAG: LazyLock<Regex> = LazyLock::new(|| Regex::new("<[^>]*>").unwrap());
static FIELD: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("<(input|textarea|select) ([^>]*)>").unwrap());

pub struct Page {
    pub response: Response,
    pub html: String,
}

/// What a browser would send.
#[derive(Debug, Clone)]
pub struct Form {
    pub action: String,
    pub fields: BTreeMap<String, String>,
}

impl Page {
    pub fn from_response(response: Response) -> Self {
        Self {
            html: response.text(),
            response,
        }
    }

    pub fn text(&self) -> String {
        text_of(&self.html)
    }

    #[track_caller]
    pub fn expect(self, status: u16, says: &str) -> Self {
        let (found, text) = (self.response.status, self.text());
        assert!(
            found == status && text.contains(says),
            "expected {status} and {says:?}: {found} {text}"
        );
        self
    }

    /// The text of the element with this id.
    #[track_caller]
    pub fn part(&self, id: &str) -> String {
        text_of(self.element(id))
    }

    /// The records that the element with this id links to, in order, by their keys under the
    /// default prefix.
    #[track_caller]
    pub fn records(&self, id: &str) -> Vec<String> {
        let links = self.element(id).split("href=\"/records/").skip(1);
        links.map(|rest| [PREFIX, &rest[..64]].concat()).collect()
    }

    /// The values of its buttons `action`.
    pub fn actions(&self) -> Vec<String> {
        let buttons = TAG.find_iter(&self.html).map(|tag| tag.as_str());
        let actions =
            buttons.filter(|tag| tag.starts_with("<button") && tag.contains("name=\"action\""));
        actions.filter_map(|tag| attribute(tag, "value")).collect()
    }

    #[track_caller]
    pub fn form(&self) -> Form {
        self.form_for("")
    }

    /// The form with a button for this action, or else the first.
    #[track_caller]
    pub fn form_for(&self, action: &str) -> Form {
        let starts = self.html.match_indices("<form method=\"post\"");
        let mut forms =
            starts.map(|(start, _)| self.html[start..].split("</form>").next().unwrap());
        let own = forms
            .clone()
            .find(|html| html.contains(&format!("name=\"action\" value=\"{action}\"")));
        let html = own
            .or_else(|| forms.next())
            .unwrap_or_else(|| panic!("{}", self.text()));

        let field = |found: regex_lite::Captures<'_>| {
            let tag = found.get(0).unwrap();
            let content = html[tag.end()..]
                .split(&format!("</{}>", &found[1]))
                .next()
                .unwrap();
            let value = match &found[1] {
                "textarea" => unescaped(content.strip_prefix('\n').unwrap_or(content)),
                "select" => selected(content),
                _ if found[2].contains("\"checkbox\"") => {
                    found[2].contains(" checked").then(|| "on".into())?
                }
                _ => attribute(tag.as_str(), "value").unwrap_or_default(),
            };
            Some((attribute(tag.as_str(), "name")?, value))
        };

        let fields = FIELD.captures_iter(html).filter_map(field).collect();
        Form {
            action: attribute(html, "action").unwrap(),
            fields,
        }
    }

    #[track_caller]
    fn element(&self, id: &str) -> &str {
        let at = self
            .html
            .find(&format!(" id=\"{id}\""))
            .unwrap_or_else(|| panic!("no {id}: {}", self.text()));
        let rest = &self.html[self.html[..at].rfind('<').unwrap()..];
        let name = &rest[1..rest.find(' ').unwrap()];

        let mut depth = 0;
        for tag in TAG.find_iter(rest) {
            match tag.as_str()[1..].split([' ', '>']).next().unwrap() {
                opened if opened == name => depth += 1,
                closed if closed.strip_prefix('/') == Some(name) => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return &rest[..tag.end()];
            }
        }
        panic!("{id} has no end")
    }
}

impl Form {
    pub fn with(mut self, fields: &[(&str, &str)]) -> Self {
        self.fields.extend(
            fields
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        );
        self
    }

    /// Sends it to `preview`, `edit` or `change` instead.
    pub fn to(self, step: &str) -> Self {
        Self {
            action: format!("{}/{step}", self.action.rsplit_once('/').unwrap().0),
            ..self
        }
    }
}

fn selected(options: &str) -> String {
    let mut options = options
        .split("<option")
        .skip(1)
        .map(|option| option.split_once('>').unwrap());
    let first = options.clone().next();
    let (tag, label) = options
        .find(|(tag, _)| tag.contains(" selected"))
        .or(first)
        .unwrap();
    attribute(tag, "value").unwrap_or_else(|| text_of(label))
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    Some(unescaped(
        tag.split_once(&format!(" {name}=\""))?.1.split_once('"')?.0,
    ))
}

fn text_of(html: &str) -> String {
    unescaped(&TAG.replace_all(html, " "))
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

fn unescaped(html: &str) -> String {
    let unescape =
        |text: String, c: char| text.replace(&format!("&#{};", u32::from(c)), &c.to_string());
    "\"'<>&".chars().fold(html.to_owned(), unescape)
}
