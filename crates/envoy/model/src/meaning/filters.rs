//! Finds where an HTTP filter treats a detached request differently from an inline one.

use envoy_yaml::Node;
use idempotency::http::header_names::ATTEMPTS_HEADER;
use idempotency::http::retry_guard;

use super::Hop;
use super::difference::Difference;
use super::reader::{Reader, Side};
use super::table::ApiMessage;
use crate::envoy::{HttpFilter, RouteTable};

impl Hop<'_> {
    /// Lists the differences of the filters' own settings, on both sides.
    pub(super) fn filter_differences(&self) -> Vec<Difference> {
        let mut found = Vec::new();

        for filter in &self.filters_in_front {
            // What a filter tells the router arrives if the execution listener has the filter too.
            let is_also_behind = self
                .filters_behind
                .iter()
                .any(|copy| copy.has_config_of(*filter));
            if let Some(main) = self.main.filter(|_| !is_also_behind) {
                found.extend(self.read_filter(*filter, Side::InFront, main.path()));
            }
        }

        for filter in &self.filters_behind {
            found.extend(self.read_filter(*filter, Side::Behind, self.execution.path()));
        }

        found
    }

    pub(super) fn read_filter(
        &self,
        entry: HttpFilter<'_>,
        side: Side,
        path: &str,
    ) -> Vec<Difference> {
        if entry.is_generated() {
            return Vec::new();
        }

        let filter = entry.without_matcher();
        let mut reader = Reader::new(self, side, path);
        if filter.is_router() {
            reader.fields(
                ApiMessage::RouterSettings,
                filter.config().unwrap_or(&Node::NULL),
            );
            for upstream_filter in filter.upstream_filters() {
                reader
                    .found
                    .extend(self.read_filter(upstream_filter, side, path));
            }
            return reader.found;
        }

        let place = match side {
            Side::InFront => ApiMessage::FilterInFront,
            Side::Behind => ApiMessage::FilterBehind,
        };
        let is_readable = !filter.is_discovered() && !may_steer_by_state(filter);
        match filter.package() {
            Some(package) if place.look_up(package).is_some() && is_readable => {
                reader.named(place, package, entry.node());
            }
            Some(_) | None => reader.unlisted(entry.name().unwrap_or(entry.kind()), entry.node()),
        }

        // These differ for a detached request, but only the module reads the report.
        if filter.mentions(ATTEMPTS_HEADER) {
            reader.found.retain(|difference| {
                let name = &difference.name;
                name != "%UPSTREAM_WIRE_BYTES_SENT%" && !name.starts_with("%COMMON_DURATION")
            });
        }

        reader
            .found
            .extend(response_processing(entry, filter.config(), path));
        named_after(entry, reader.found)
    }

    /// Searches what a route, its virtual host or its table sets for a filter.
    pub(super) fn read_filter_setting(
        &self,
        filter: HttpFilter<'_>,
        side: Side,
        setting: &Node,
        path: &str,
    ) -> Vec<Difference> {
        let mut reader = Reader::new(self, side, path);
        reader.search(setting);

        let overrides = setting
            .get("overrides")
            .filter(|overrides| overrides.get("processing_mode").is_some());
        reader
            .found
            .extend(response_processing(filter, overrides, path));
        named_after(filter, reader.found)
    }

    /// Whether a filter in front has one of these texts, in any case, in its own settings or in
    /// those of a route.
    pub(super) fn has_text_in_settings(&self, filter: HttpFilter<'_>, texts: &[&str]) -> bool {
        let has_text = |node: &Node| {
            let written = node.text().unwrap_or_default().to_ascii_lowercase();
            texts.iter().any(|text| written.contains(text))
        };

        self.any_setting(filter, |setting| setting.any(&has_text))
    }

    /// Whether a filter in front passes the test with its own settings or with those of a route.
    pub(super) fn any_setting(&self, filter: HttpFilter<'_>, test: impl Fn(&Node) -> bool) -> bool {
        let table = self.main.and_then(|main| main.routes(self.manifest));
        let settings =
            filter.all_settings(table.as_ref().map(|table| RouteTable::from(&table.node)));
        settings.into_iter().any(test)
    }

    /// Whether a filter of the execution listener writes the metadata namespace or the filter state
    /// `key`.
    pub(super) fn writes_behind(&self, key: &str) -> bool {
        self.filters_behind
            .iter()
            .any(|filter| writes_state(*filter, key))
    }
}

/// Whether this is a `set_filter_state` that writes more than a string which only other settings
/// read. Envoy's own keys, and state that is shared with the upstream connection, may act on the
/// router.
fn may_steer_by_state(filter: HttpFilter<'_>) -> bool {
    let may_steer = |state: &Node| {
        state.text_field("object_key").is_some_and(|key| {
            key.starts_with("envoy.")
                || state.text_field("factory_key") != Some("envoy.string")
                || state.get("shared_with_upstream").is_some()
        })
    };

    filter.package() == Some("set_filter_state") && filter.node().any(&may_steer)
}

/// Reports an `ext_proc` with these settings that sees responses. The response of a detached
/// request is a local reply, which Envoy may not send to the processor.
fn response_processing(
    filter: HttpFilter<'_>,
    settings: Option<&Node>,
    path: &str,
) -> Option<Difference> {
    let settings = settings.filter(|_| filter.without_matcher().package() == Some("ext_proc"))?;
    let mode = |name| settings.at(&["processing_mode", name]).and_then(Node::text);

    let skips_responses = mode("response_header_mode") == Some("SKIP")
        && matches!(mode("response_body_mode"), None | Some("NONE"))
        && mode("response_trailer_mode") != Some("SEND")
        && !settings.flag("allow_mode_override");
    if skips_responses {
        return None;
    }

    let reason =
        "ext_proc processes responses, and may not get that of a detached request".to_owned();
    Some(Difference::unknown(
        "ext_proc",
        (path, settings.span()),
        reason,
    ))
}

/// Gives the unknown differences the filter's name, so that the user vouches for it as a whole.
fn named_after(filter: HttpFilter<'_>, mut differences: Vec<Difference>) -> Vec<Difference> {
    for difference in &mut differences {
        difference.others = named_after(filter, std::mem::take(&mut difference.others));

        if !difference.is_lost() {
            filter
                .name()
                .unwrap_or(filter.kind())
                .clone_into(&mut difference.name);
        }
    }

    differences
}

/// Whether the filter writes the metadata namespace or the filter state `key`. For Lua, this is a
/// guess from the text of the script.
fn writes_state(filter: HttpFilter<'_>, key: &str) -> bool {
    let package = filter.package().unwrap_or_default();
    let is_own_namespace = key.strip_prefix("envoy.filters.http.") == Some(package)
        || (key == retry_guard::NAMESPACE && filter.belongs_to_retry_guard());
    let is_named_in_settings = ApiMessage::StateWriter.look_up(package).is_some()
        && filter.node().any(&|node| node.text() == Some(key));
    let is_set_by_script =
        filter.mentions(&format!(":set(\"{key}\"")) || filter.mentions(&format!(":set('{key}'"));

    is_own_namespace || is_named_in_settings || is_set_by_script
}
