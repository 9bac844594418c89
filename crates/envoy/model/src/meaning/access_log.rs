//! Decides whether the execution listener can write the line of an access log in place of the
//! listener for clients. A log never makes a route run inline.

use envoy_yaml::Node;

use super::Hop;
use super::reader::{Reader, Side};
use super::table::ApiMessage;

/// The loggers whose lines consist of a format string.
const FORMATTING_LOGGERS: [&str; 3] = ["FileAccessLog", "StdoutAccessLog", "StderrAccessLog"];
const FORMAT_FIELDS: [&str; 4] = ["log_format", "format", "json_format", "typed_json_format"];
/// The response headers that only the listener for clients gives their final value.
const HEADERS_OF_MAIN_LISTENER: [&str; 4] = ["content-length", "server", "via", "x-request-id"];

impl Hop<'_> {
    /// Names what an entry of `access_log` needs that the execution listener lacks, or may lack.
    /// Returns `None` if that listener's line is complete.
    pub fn log_needs(&self, log: &Node) -> Option<String> {
        let typed = log.get("typed_config").and_then(Node::typed);
        let Some((_, logger)) = typed.filter(|(kind, _)| FORMATTING_LOGGERS.contains(kind)) else {
            return Some(log.text_field("name").unwrap_or("this logger").to_owned());
        };

        let format = FORMAT_FIELDS
            .into_iter()
            .find_map(|name| Some((name, logger.get(name)?)));
        let has_command = |node: &Node| node.text().is_some_and(|text| text.contains('%'));
        let Some((field, format)) = format.filter(|(_, format)| format.any(&has_command)) else {
            return Some("%PROTOCOL% in the default format".to_owned());
        };

        let format_text = format.to_json().to_string().to_ascii_lowercase();
        let is_read = |header: &&str| format_text.contains(&format!("%resp({header})"));
        if let Some(header) = HEADERS_OF_MAIN_LISTENER.into_iter().find(is_read) {
            return Some(format!("%RESP({header})%"));
        }

        let mut reader = Reader::new(self, Side::Behind, "");
        reader.search_field(field, format);
        if let Some(filter) = log.get("filter") {
            read_log_filter(filter, &mut reader);

            // The two listeners could then disagree on whether to write the line.
            if self.may_change_outcome() {
                return Some("the status and the flags that the log's filter tests".to_owned());
            }
        }

        reader
            .found
            .into_iter()
            .next()
            .map(|difference| difference.name)
    }

    /// Whether a filter in front may change the status of a response, or set a flag on a request
    /// that passes.
    fn may_change_outcome(&self) -> bool {
        self.filters_in_front
            .iter()
            .any(|filter| match filter.without_matcher().package() {
                Some("fault") => true,
                Some("lua") => {
                    self.has_text_in_settings(*filter, &["envoy_on_response"])
                        && self.has_text_in_settings(*filter, &[":status"])
                }
                package => package
                    .is_none_or(|package| ApiMessage::FilterInFront.look_up(package).is_none()),
            })
    }
}

fn read_log_filter(filter: &Node, reader: &mut Reader<'_>) {
    let Some(group) = filter.get("and_filter").or(filter.get("or_filter")) else {
        return reader.fields(ApiMessage::LogFilter, filter);
    };

    for inner in group.list("filters") {
        read_log_filter(inner, reader);
    }
}
