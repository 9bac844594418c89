//! Recognises the Lua filter that the Wasm module needs for the replay of a gRPC call.

use idempotency::http::header_names::NEEDS_BODY;
use idempotency_manifest::Node;

/// What its code has, however it is laid out.
const MARKS: [&str; 3] = ["envoy_on_response", NEEDS_BODY, ":body(true)"];

/// Whether the code is anywhere in this node.
pub fn contains_grpc_lua(node: &Node) -> bool {
    let has_marks = |code: &str| MARKS.iter().all(|mark| code.contains(mark));
    node.any(&|node| {
        node.text()
            .is_some_and(|code| has_marks(code) && has_marks(&without_comments(code)))
    })
}

/// A comment begins with `--` and ends with its line, or it is in long brackets: `--[[ … ]]`, `--[=[ … ]=]`.
fn without_comments(mut rest: &str) -> String {
    let mut code = String::new();
    while let Some((before, comment)) = rest.split_once("--") {
        code.push_str(before);
        let level = comment
            .strip_prefix('[')
            .and_then(|it| it.split_once('['))
            .map(|(level, _)| level);
        let level = level.filter(|level| level.bytes().all(|byte| byte == b'='));
        let end = level.map_or_else(|| "\n".to_owned(), |level| format!("]{level}]"));
        rest = comment.split_once(&end).map_or("", |(_, after)| after);
    }
    code + rest
}
