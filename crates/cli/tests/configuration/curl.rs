//! `explain` explains the request that curl would send, or names the part that it can't read.
//!
//! The tests compare the store key and the fingerprint that `explain` computes. If both are equal,
//! two requests have the same host, path, body and selected headers.

use serde_json::{Value, json};
use testkit::cli::{Ended, run};
use testkit::exit;
use testkit::scratch::Scratch;

/// Explains a request with a key, under a rule whose fingerprint has the headers that curl's
/// options set.
fn explain(more: &[&str]) -> Ended {
    let headers = [
        "accept",
        "authorization",
        "cookie",
        "referer",
        "user-agent",
        "x-note",
    ];
    let rule = json!({"name": "a", "scope": "shared", "fingerprint": {"headers": headers}});
    let scratch = Scratch::new();
    let file = scratch.put(
        "plugin.json",
        &json!({"store": {"shared_data": {}}, "rules": [rule]}).to_string(),
    );

    run(&[
        &["--json", "explain", &file, "-H", "idempotency-key: k"],
        more,
    ]
    .concat())
}

/// Returns the store key and the fingerprint of the request that these arguments describe.
fn claim(more: &[&str]) -> Value {
    explain(more).expect(0, "fingerprint").json()["claim"].take()
}

#[test]
fn a_command_is_read_as_bash_and_curl_read_it() {
    // Each row has the text after `curl`, and then what curl sends for it: the path, one header if
    // the command sets any, and the body. The first five rows are about bash's quoting, and the
    // others about curl's URLs and options.
    #[rustfmt::skip]
    let rows = [
        (r#"a.test/p --data-raw $'{"n":"O\'Neil\u0021\r\n\\"}'"#, "/p", None, "{\"n\":\"O'Neil!\r\n\\\"}"),
        (r"a.test/p -d $'\x41\101\u00e9\xc3\xa9\q' -H $'x-note: \u0021'", "/p", Some("x-note: !"), "AAéé\\q"),
        ("a.test/p \\\r\n -d 'a\\\nb'\"c\\\nd\" # e", "/p", None, "a\\\nbcd"),
        (r#"a.test/p -d "\$a \"b\" \c 5$"'$HOME'"#, "/p", None, r#"$a "b" \c 5$$HOME"#),
        (r#"a.test/p -J --output-dir out -d $"a b""#, "/p", None, "a b"),
        ("a.test/p --oauth2-bearer t -u a:b -d 1", "/p", Some("authorization: Bearer t"), "1"),
        ("a.test/p -e 'http://b.test/;auto' -d 1", "/p", Some("referer: http://b.test/"), "1"),
        ("a.test/p?a=%C3%A9&b=2 -d c=3&d=4", "/p?a=%C3%A9&b=2", None, "c=3&d=4"),
        (r"'http://a.test:80/p?f\[a\]=\{b\}' -d 1", "/p?f[a]={b}", None, "1"),
        ("-g 'a.test/p?f={b}' -d 1 --tlsv1.2 --connect-to ::b.test:", "/p?f={b}", None, "1"),
        ("a.test/x/../p/./q/..?a=/../ -d 1", "/p/?a=/../", None, "1"),
        ("a.test/x/../p --path-as-is -d 1", "/x/../p", None, "1"),
        ("http://a:b@a.test/p -d 1", "/p", Some("authorization: Basic YTpi"), "1"),
        ("a.test/p -A one -H 'User-Agent: two' -H 'x-note:' -d 1", "/p", Some("user-agent: two"), "1"),
        ("a.test/p -H 'x-note;' -d 1", "/p", Some("x-note:"), "1"),
        ("a.test/p --data-urlencode 'a=~* é'", "/p", None, "a=~%2A+%C3%A9"),
    ];

    for (rest, path, header, body) in rows {
        // The same request in the options of `explain`, with the `accept` that curl adds.
        let mut plain = vec![
            "--authority=a.test",
            "--path",
            path,
            "--data",
            body,
            "-H",
            "accept: */*",
        ];
        plain.extend(header.into_iter().flat_map(|line| ["-H", line]));

        assert_eq!(
            claim(&["--curl", &format!("curl {rest}")]),
            claim(&plain),
            "{rest}"
        );
    }
}

#[test]
fn with_the_option_g_the_data_is_the_query_and_url_query_is_ignored() {
    assert_eq!(
        claim(&["--curl", "curl a.test/p -X POST -G -d a=1 --url-query b=2"]),
        claim(&["--curl", "curl a.test/p?a=1 -X POST"])
    );
}

#[test]
fn a_part_that_is_not_read_is_named_without_its_value() {
    // Each row has the end of the command, and a part of the error message. "sesame" stands for a
    // secret, which the output must not repeat.
    for (rest, says) in [
        (
            r#"-d 1 -H "authorization: Bearer $TOKEN""#,
            "after -H: only a shell can expand $TOKEN",
        ),
        ("-d 1 -u a:pa$sesame", "after -u: only a shell can expand $"),
        (r#"-d "costs $5""#, "$5"),
        ("-d ${BODY}", "${"),
        (r#"-d "$(cat sesame)""#, "$("),
        ("-d $[1+1]", "$["),
        ("-d {1..3}", "several words"),
        ("-d `sesame`", "`"),
        ("-d 1 | jq .", "| is for the shell"),
        ("-d 1|jq", "| is for the shell"),
        ("-d 1 >out", "> is for the shell"),
        ("-d 1 && echo", "& is for the shell"),
        ("-d 1; echo", "; is for the shell"),
        ("-d @- <<EOF", "< is for the shell"),
        (r#"-d {"a":1,"b":2}"#, "several words"),
        (r#"-d "{""sesame"":1}""#, "Windows's cmd"),
        (r#"--data-raw ^"^{^\^"sesame^\^":1^}^""#, "Windows's cmd"),
        (r#"--data-raw "^{^\^"sesame^\^":1^}""#, "Windows's cmd"),
        (r#"--data-raw "a=sesame^%^20b""#, "Windows's cmd"),
        ("^\r\n -d 1", "Windows's cmd"),
        (r#"-H "authorization: %ACCESS%""#, "%ACCESS%"),
        (r"-d $'\xff'", "no text"),
        (r"-d $'\0'", "no text"),
        (r"-d $'\ud83d'", r"\u in"),
        ("-d 1 sesame", "second URL"),
        ("-d 1 --request-target /sesame", "--request-target"),
        ("-d 1 --aws-sigv4=sesame", "--aws-sigv4"),
        ("-d 1 -u sesame", "-u without"),
        ("-d 1 -b sesame", "-b with a file"),
    ] {
        let ended =
            explain(&["--curl", &format!("curl http://a.test/p {rest}")]).expect(exit::USAGE, says);
        assert!(!format!("{ended:?}").contains("sesame"), "{ended:?}");
    }
}

#[test]
fn a_url_that_curl_would_expand_or_that_is_not_ascii_is_refused() {
    // curl expands braces and brackets in a URL itself.
    for (url, says) in [
        ("{a,b}", "several URLs"),
        ("[1-3]", "several URLs"),
        ("é", "outside ASCII"),
    ] {
        explain(&["--curl", &format!("curl 'http://a.test/{url}' -d 1")]).expect(exit::USAGE, says);
    }
}

#[test]
fn a_variable_in_a_header_that_no_rule_reads_gets_a_warning() {
    let with_variable = [
        "--curl",
        r#"curl a.test/p -d 1 -H "x-token: Bearer $TOKEN""#,
    ];
    explain(&with_variable).expect(
        0,
        "the header x-token has something that only a shell can expand",
    );

    // The header changes neither the store key nor the fingerprint.
    assert_eq!(
        claim(&with_variable),
        claim(&["--curl", "curl a.test/p -d 1"])
    );
}

#[test]
fn a_variable_in_a_header_that_the_filter_reads_is_an_error() {
    explain(&["--curl", r#"curl a.test/p -d 1 -H "content-type: $TYPE""#])
        .expect(exit::USAGE, "$TYPE");
}

/// A HAR file is a browser's saved request. This one has the names of a form's fields, but no body.
#[test]
fn a_har_request_without_body_text_needs_a_body_from_the_command_line() {
    let request =
        json!({"method": "POST", "url": "http://a.test/", "postData": {"params": [{"name": "a"}]}});
    let scratch = Scratch::new();
    let har = scratch.put("saved.har", &json!({"request": request}).to_string());

    explain(&["--har", &har]).expect(exit::USAGE, "--body FILE");

    // With a body from the command line, the saved request can be explained.
    assert_eq!(
        claim(&["--har", &har, "--data=a"]),
        claim(&["--path=/", "--authority=a.test", "--data=a"])
    );
}
