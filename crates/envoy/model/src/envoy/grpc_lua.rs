//! Recognises the Lua filter that the Wasm module needs for the replay of a gRPC call.

use envoy_yaml::Node;
use idempotency::http::header_names::NEEDS_BODY;

/// What the filter's code has, however it is laid out.
const MARKS: [&str; 3] = ["envoy_on_response", NEEDS_BODY, ":body(true)"];

/// Whether the code is anywhere in this node.
pub fn contains_grpc_lua(node: &Node) -> bool {
    let has_marks = |code: &str| MARKS.iter().all(|mark| code.contains(mark));
    node.any(&|node| {
        node.text()
            .is_some_and(|code| has_marks(code) && has_marks(&without_comments(code)))
    })
}

/// Removes Lua's comments. One begins with `--` and ends with its line, or it is in long brackets:
/// `--[[ … ]]`, `--[=[ … ]=]`.
pub fn without_comments(mut rest: &str) -> String {
    let mut code = String::new();

    while let Some((before, comment)) = rest.split_once("--") {
        code.push_str(before);
        rest = comment
            .split_once(&comment_end(comment))
            .map_or("", |(_, after)| after);
    }

    code + rest
}

/// The text that ends a comment. `comment` begins after the `--`.
fn comment_end(comment: &str) -> String {
    if let Some(after_bracket) = comment.strip_prefix('[')
        && let Some((level, _)) = after_bracket.split_once('[')
        && level.bytes().all(|byte| byte == b'=')
    {
        return format!("]{level}]");
    }

    "\n".to_owned()
}
