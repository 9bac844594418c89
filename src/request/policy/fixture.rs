//! Rules and requests for the tests of the modules that read them.

use crate::config::{Config, Rule, load};
use crate::http::headers::{Attributes, HeaderBlock, RequestHead};

/// A rule that covers POST everywhere, with the built-in defaults.
pub(crate) fn rule() -> Rule {
    thread_local! {
        static CONFIG: Config = load(
            br#"{"store": {"shared_data": {}},
                 "rules": [{"name": "payments", "scope": "shared", "match": {"methods": ["POST"]}}]}"#,
        )
        .unwrap();
    }
    CONFIG.with(|config| Rule::clone(&config.rules[0]))
}

/// A POST to `http://a.example/` by default.
pub(crate) struct Request {
    headers: HeaderBlock,
    attributes: FixedAttributes,
}

#[derive(Default)]
struct FixedAttributes(Vec<(Vec<String>, Vec<u8>)>);

impl Attributes for FixedAttributes {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        self.0
            .iter()
            .find(|(known, _)| known == path)
            .map(|(_, value)| value.clone())
    }
}

impl Request {
    pub(crate) fn new() -> Request {
        let pseudo = [
            (":method", "POST"),
            (":authority", "a.example"),
            (":path", "/"),
        ];
        Request {
            headers: HeaderBlock::from_pairs(pseudo),
            attributes: FixedAttributes::default(),
        }
    }

    pub(crate) fn head(&self) -> RequestHead<'_> {
        RequestHead {
            headers: &self.headers,
            attributes: &self.attributes,
        }
    }

    pub(crate) fn method(self, method: impl AsRef<[u8]>) -> Request {
        self.replace(":method", method)
    }

    pub(crate) fn authority(self, authority: impl AsRef<[u8]>) -> Request {
        self.replace(":authority", authority)
    }

    pub(crate) fn target(self, target: impl AsRef<[u8]>) -> Request {
        self.replace(":path", target)
    }

    /// One line more.
    pub(crate) fn line(self, name: &str, value: impl AsRef<[u8]>) -> Request {
        let line = (name.as_bytes(), value.as_ref());
        Request {
            headers: HeaderBlock::from_pairs(self.headers.iter().chain([line])),
            ..self
        }
    }

    pub(crate) fn attribute(mut self, path: &[&str], value: &[u8]) -> Request {
        let path = path.iter().map(|name| (*name).to_owned()).collect();
        self.attributes.0.push((path, value.to_vec()));
        self
    }

    fn replace(self, name: &str, value: impl AsRef<[u8]>) -> Request {
        let lines = self.headers.iter().map(|(found, old)| {
            (
                found,
                if found == name.as_bytes() {
                    value.as_ref()
                } else {
                    old
                },
            )
        });
        Request {
            headers: HeaderBlock::from_pairs(lines),
            ..self
        }
    }
}
