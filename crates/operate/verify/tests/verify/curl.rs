//! How `verify` reads a curl command line: each `curl/*.txt` has one, and its snapshot has the
//! request or the error. `INSTA_UPDATE=always` writes the snapshots.

use idempotency_verify::curl::{ClientRequest, Curl};

#[test]
fn each_command_line_is_read_as_its_snapshot_says() {
    insta::glob!("curl/*.txt", |path| {
        let read = Curl::parse(&std::fs::read_to_string(path).unwrap())
            .map_or_else(|why| format!("error: {why}"), show);
        insta::with_settings!({ snapshot_path => "curl", prepend_module_to_snapshot => false, omit_expression => true }, {
            insta::assert_snapshot!("request", read);
        });
    });
}

/// Prints the request, and then the options of its transfer.
fn show(
    Curl {
        request, transfer, ..
    }: Curl,
) -> String {
    let ClientRequest {
        method,
        scheme,
        authority,
        path,
        headers,
        body,
    } = request;
    let headers: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\n"))
        .collect();
    format!(
        "{method} {scheme}://{authority}{path}\n{headers}\n{}\n\n{transfer:?}",
        body.escape_ascii()
    )
}
