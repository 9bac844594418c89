//! Finds the header mutations that copy one header of a request into another.

use envoy_yaml::Node;

use crate::envoy::find_all;

/// The operators of a format whose argument is `NAME` or `NAME?FALLBACK`.
const HEADER_OPERATORS: [&str; 3] = ["%REQ(", "%REQUEST_HEADER(", "%REQ_WITHOUT_QUERY("];
/// The operators that read another part of what the client has sent.
const CLIENT_OPERATORS: [&str; 4] = [
    "%QUERY_PARAM",
    "%PATH",
    "%REQUESTED_SERVER_NAME",
    "%TRACE_ID",
];

/// Its names are in lower case.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeaderCopy {
    /// `None` for another part of the request, or if an expression chooses the header.
    pub source: Option<String>,
    pub target: String,
}

impl HeaderCopy {
    /// Searches a filter's entry, or what a route sets for it.
    pub fn in_setting(setting: &Node) -> Vec<Self> {
        let lists = find_all([setting], |node| node.get("request_mutations"));

        lists
            .into_iter()
            .flat_map(Node::items)
            .flat_map(Self::in_mutation)
            .collect()
    }

    pub fn in_mutation(mutation: &Node) -> Vec<Self> {
        let header = mutation.at(&["append", "header"]).unwrap_or(&Node::NULL);
        let target = header.text_field("key").unwrap_or_default();
        let format = header.text_field("value").unwrap_or_default();

        let mut sources = Vec::new();
        for operator in HEADER_OPERATORS {
            for rest in format.split(operator).skip(1) {
                let names = rest.split(')').next().unwrap_or_default();
                sources.extend(names.split('?').map(Some));
            }
        }

        let has_expression = format.contains("CEL(") && format.contains("request");
        let reads_other_part = CLIENT_OPERATORS.iter().any(|name| format.contains(name));
        if has_expression || reads_other_part {
            sources.push(None);
        }

        sources
            .into_iter()
            .map(|source| Self {
                source: source.map(str::to_ascii_lowercase),
                target: target.to_ascii_lowercase(),
            })
            .collect()
    }
}
