//! Reads settings against the table, and collects the differences.

use envoy_yaml::{Keys, Node, Span};

use super::Hop;
use super::difference::Difference;
use super::table::{ApiMessage, Class, Source};
use super::texts::{self, Use};
use crate::envoy::{find_all, is_on};

/// The listener in which Envoy evaluates a setting for a detached request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The listener for clients, as far as the idempotency filter.
    InFront,
    /// The execution listener.
    Behind,
}

/// Collects the differences of the settings at one path of the manifest.
pub struct Reader<'h> {
    hop: &'h Hop<'h>,
    side: Side,
    path: &'h str,
    pub found: Vec<Difference>,
}

impl<'h> Reader<'h> {
    pub const fn new(hop: &'h Hop<'h>, side: Side, path: &'h str) -> Self {
        Self {
            hop,
            side,
            path,
            found: Vec::new(),
        }
    }

    /// Looks up each field of a message. One that is null or an empty list is absent for Envoy.
    pub fn fields(&mut self, api_message: ApiMessage, message: &Node) {
        for (name, value) in message.members() {
            if name == "@type" || value.is_null() || value.is_empty_list() {
                continue;
            }

            if ApiMessage::AnyField.look_up(name).is_some() {
                self.any_field(message, name, value);
            } else {
                self.named(api_message, name, value);
            }
        }
    }

    /// Looks up a name, and checks its value as the table says.
    pub fn named(&mut self, api_message: ApiMessage, name: &str, value: &Node) {
        let Some(entry) = api_message.look_up(name) else {
            return self.unlisted(name, value);
        };

        let known_before = self.found.len();
        match entry.class {
            Class::Apart => {}
            Class::Kept => self.search_field(name, value),
            Class::Needs(source) => self.require(self.side, source, name, value.span()),
            Class::NeedsBehind(source) => self.require(Side::Behind, source, name, value.span()),
            Class::Inside(inner) => {
                for message in one_or_many(value) {
                    self.fields(inner, message);
                }
            }
            Class::ValueIn(inner) => match value.text() {
                Some(word) => self.named(inner, &word.to_ascii_uppercase(), value),
                None => self.unlisted(name, value),
            },
            Class::TypeIn(inner) => {
                for extension in one_or_many(value) {
                    self.extension(inner, extension);
                }
            }
            Class::ConfigIn(inner) => match value.get("typed_config").and_then(Node::typed) {
                Some((_, config)) => self.fields(inner, config),
                None => self.unlisted(name, value),
            },
        }

        if entry.is_vouched_as_a_whole() {
            for difference in self.found.iter_mut().skip(known_before) {
                difference.rename_unknown(name);
            }
        }
    }

    /// Looks up the type of an extension, such as `UpstreamTlsContext`.
    pub fn extension(&mut self, api_message: ApiMessage, extension: &Node) {
        let kind = extension.get("typed_config").and_then(Node::typed);
        match kind {
            Some((kind, _)) if api_message.look_up(kind).is_some() => {
                self.named(api_message, kind, extension)
            }
            _ => self.unlisted(
                extension.text_field("name").unwrap_or("an extension"),
                extension,
            ),
        }
    }

    /// Reports a setting as unknown, unless something in it is known to be lost.
    pub fn unlisted(&mut self, name: &str, value: &Node) {
        let mut inside = Self::new(self.hop, self.side, self.path);
        inside.search_field(name, value);
        inside.found.retain(Difference::is_lost);

        let unknown = Difference::unlisted(name, (self.path, value.span()));
        match inside.found.first_mut() {
            Some(lost) => lost.others.push(unknown),
            None => self.found.push(unknown),
        }
        self.found.extend(inside.found);
    }

    /// Searches a value at any depth for the fields, types and texts that count wherever they
    /// stand.
    pub fn search(&mut self, node: &Node) {
        self.search_among(Keys::Fields, node);
    }

    /// Like [`Self::search`], for the value of a field that may hold the user's own keys.
    pub fn search_field(&mut self, name: &str, value: &Node) {
        self.search_among(Keys::Fields.below(&Node::NULL, name, value), value);
    }

    fn search_among(&mut self, keys: Keys, node: &Node) {
        if let Some(text) = node.text() {
            return self.text(text, node.span());
        }

        let has_fields = keys == Keys::Fields;
        if has_fields {
            self.any_type(node);
        }
        for (name, value) in node.members() {
            if has_fields {
                self.any_field(node, name, value);
            }

            match value.text() {
                Some(expression) if has_fields && name == "expression" => {
                    self.uses(texts::uses_of_expression(expression), value.span());
                }
                Some(_) | None => self.search_among(keys.below(node, name, value), value),
            }
        }
        for item in node.items() {
            self.search_among(keys, item);
        }
    }

    fn any_field(&mut self, parent: &Node, name: &str, value: &Node) {
        let Some(Class::Needs(source)) =
            ApiMessage::AnyField.look_up(name).map(|entry| entry.class)
        else {
            return;
        };

        // A rate limit can read the route's own metadata.
        let reads_route =
            source == Source::EarlierState && parent.text_field("source") == Some("ROUTE_ENTRY");
        if is_on(value) && !reads_route {
            self.require_with_keys(source, name, value.span(), &texts_in(value));
        }
    }

    fn any_type(&mut self, node: &Node) {
        let Some(url) = node.text_field("type_url").or(node.text_field("@type")) else {
            return;
        };

        if let Some(Class::Needs(source)) =
            ApiMessage::AnyType.look_up(url).map(|entry| entry.class)
        {
            let kind = url.rsplit('.').next().unwrap_or(url);
            self.require_with_keys(source, kind, node.span(), &texts_in(node));
        }
        if node.has_type(".Lua") || node.has_type(".LuaPerRoute") {
            self.lua_sources(node);
        }
    }

    /// Reports the Lua code that isn't written out in the file.
    fn lua_sources(&mut self, config: &Node) {
        for source in unreadable_lua_sources(config) {
            let reason =
                "the Lua code can't be read here, so it is unknown what it does".to_owned();
            let at = (self.path, source.span());
            self.found.push(Difference::unknown("Lua", at, reason));
        }
    }

    fn text(&mut self, text: &str, span: Span) {
        if let Some(entry) = ApiMessage::AnyText.look_up(text)
            && let Class::Needs(source) = entry.class
            && !self.hop.has(self.side, source)
        {
            let name = entry.name.trim_matches(['*', '.']);
            return self.require(self.side, source, name, span);
        }

        self.uses(texts::uses(text), span);
    }

    /// Reports what a text uses. The first use that is lost stands for the later ones.
    fn uses(&mut self, uses: Vec<Use>, span: Span) {
        let known_before = self.found.len();

        for Use { name, class, keys } in uses {
            match class {
                Some(Class::Needs(source)) => self.require_with_keys(source, &name, span, &keys),
                Some(_) => {}
                None => self
                    .found
                    .push(Difference::unlisted(&name, (self.path, span))),
            }
        }

        let mut of_text = self.found.iter().skip(known_before);
        if let Some(index) = of_text.position(Difference::is_lost) {
            let later = self.found.split_off(known_before + index + 1);
            if let Some(lost) = self.found.last_mut() {
                lost.others.extend(later);
            }
        }
    }

    /// Like `require`. Metadata or filter state under one of `keys` may also come from a filter of
    /// the execution listener.
    fn require_with_keys(&mut self, source: Source, name: &str, span: Span, keys: &[String]) {
        let is_written_behind =
            source == Source::EarlierState && keys.iter().any(|key| self.hop.writes_behind(key));

        if !is_written_behind {
            self.require(self.side, source, name, span);
        }
    }

    /// Reports the setting as lost, unless that side has the source.
    fn require(&mut self, side: Side, source: Source, name: &str, span: Span) {
        if !self.hop.has(side, source) {
            let at = (self.path, span);
            self.found.push(Difference::lacking(name, at, source));
        }
    }
}

/// The sources of Lua code at any depth of `config` that aren't written out in the file.
pub(crate) fn unreadable_lua_sources(config: &Node) -> Vec<&Node> {
    find_all([config], |source| {
        let elsewhere = ["filename", "inline_bytes", "environment_variable"];
        let inline = source.get("inline_string").or(source.get("inline_code"));
        let is_no_script = |code: &&Node| !code.text().is_some_and(texts::is_script);

        elsewhere
            .into_iter()
            .find_map(|name| source.get(name))
            .or(inline.filter(is_no_script))
    })
}

/// The items of a list, or else the value itself.
fn one_or_many(value: &Node) -> &[Node] {
    if value.members().is_empty() {
        value.items()
    } else {
        std::slice::from_ref(value)
    }
}

fn texts_in(node: &Node) -> Vec<String> {
    find_all([node], |node| node.text().map(str::to_owned))
}
