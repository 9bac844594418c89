//! The checks that `frameworks.rs` makes for each application behind nginx and `run`.
//!
//! The rule covers the paths below `/api/`, where the application answers 201 and counts its runs.
//! `/seen` answers with the scheme and the headers that have reached the application.

use reqwest::RequestBuilder;
use serde_json::json;
use testkit::{PATIENCE, unique_key};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::deployed_app::{Answer, DeployedApp};
use crate::issuer::Issuer;
use crate::nginx::Nginx;

/// `caller` is the header that identifies a client.
pub async fn serves_its_clients(app: &DeployedApp<'_>, caller: (&str, &str)) {
    a_websocket_echoes(app).await;
    events_arrive_one_by_one(app).await;
    an_upload_with_another_boundary_runs_once(app, caller).await;
    forged_headers_are_replaced(app).await;
    a_stock_nginx_is_served(app, caller).await;
}

/// The caller is the subject of a token, so a new token for the same subject gets the replay.
pub async fn a_payment_runs_once_across_a_refresh(app: &DeployedApp<'_>, issuer: &Issuer) {
    let (key, before) = (unique_key(), app.application.runs("payments").await);
    let pay = |bearer: &str| {
        Answer::to(payment(app.post("/api/payments"), &key).header("authorization", bearer))
    };
    let (token, refreshed) = (issuer.bearer("alice"), issuer.bearer("alice"));
    assert_ne!(token, refreshed);
    let first = pay(&token).await.expect(201);
    assert_eq!(first.json()["authorization"], token);
    assert_eq!(pay(&refreshed).await.expect(201).text, first.text);

    // The claims of one token with the signature of the other are not accepted.
    let (claims, _) = refreshed.rsplit_once('.').unwrap();
    let (_, other_signature) = token.rsplit_once('.').unwrap();
    let forged = format!("{claims}.{other_signature}");
    pay(&forged).await.expect(401);
    assert_eq!(app.application.runs("payments").await, before + 1);

    // The same key is new for another caller.
    pay(&issuer.bearer("bob")).await.expect(201);
    assert_eq!(app.application.runs("payments").await, before + 2);
}

pub fn payment(post: RequestBuilder, key: &str) -> RequestBuilder {
    post.header("idempotency-key", key)
        .header("content-type", "application/json")
        .body(r#"{"amount":5}"#)
}

async fn a_websocket_echoes(app: &DeployedApp<'_>) {
    let handshake = app
        .get("/echo")
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let response = handshake.send().await.unwrap();
    assert_eq!(response.status(), 101);
    assert_eq!(
        response.headers()["sec-websocket-accept"],
        "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
    );

    let mut socket = response.upgrade().await.unwrap();
    for _ in 0..2 {
        // "Hello" with and without a mask, from RFC 6455, section 5.7.
        socket
            .write_all(b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58")
            .await
            .unwrap();
        socket.flush().await.unwrap();
        let mut echo = [0; 7];
        tokio::time::timeout(PATIENCE, socket.read_exact(&mut echo))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(&echo, b"\x81\x05Hello");
    }
}

/// The application sends an event only after the client has read the one before.
async fn events_arrive_one_by_one(app: &DeployedApp<'_>) {
    let mut stream = app.get("/events").send().await.unwrap();
    for number in 0..3 {
        let mut event = Vec::new();
        while !event.ends_with(b"\n\n") {
            event.extend(stream.chunk().await.unwrap().expect("an event"));
        }
        assert_eq!(
            String::from_utf8(event).unwrap(),
            format!("data: {number}\n\n")
        );
        app.application.tick().await;
    }

    // The stream ends after its three events.
    assert_eq!(stream.chunk().await.unwrap(), None);
}

async fn an_upload_with_another_boundary_runs_once(app: &DeployedApp<'_>, caller: (&str, &str)) {
    // More than nginx allows by default.
    const SIZE: usize = 1_100_000;
    let (key, before) = (unique_key(), app.application.runs("uploads").await);
    let send = |boundary, byte| {
        Answer::to(upload(
            app.post("/api/uploads"),
            caller,
            &key,
            boundary,
            &vec![byte; SIZE],
        ))
    };
    let first = send("first", 0xff).await.expect(201);
    assert_eq!(first.json(), json!({"title": "receipt", "size": SIZE}));

    // A client chooses a new boundary for each try. Only another file makes it another request.
    assert_eq!(send("the-second", 0xff).await.expect(201).text, first.text);
    send("first", 0xfe).await.expect(422);
    assert_eq!(app.application.runs("uploads").await, before + 1);
}

/// Builds a multipart form with the fields `title` and `file`.
fn upload(
    post: RequestBuilder,
    caller: (&str, &str),
    key: &str,
    boundary: &str,
    file: &[u8],
) -> RequestBuilder {
    let part = format!("--{boundary}\r\nContent-Disposition: form-data; name=");
    let head =
        format!("{part}\"title\"\r\n\r\nreceipt\r\n{part}\"file\"; filename=\"scan.bin\"\r\n\r\n");
    post.header(caller.0, caller.1)
        .header("idempotency-key", key)
        .header(
            "content-type",
            format!("multipart/form-data; boundary={boundary}"),
        )
        .body(
            [
                head.as_bytes(),
                file,
                format!("\r\n--{boundary}--\r\n").as_bytes(),
            ]
            .concat(),
        )
}

/// A client sets each header in which a proxy could describe it, and no such value arrives.
async fn forged_headers_are_replaced(app: &DeployedApp<'_>) {
    const FORGED: &str = "203.0.113.7";
    let forwarded = [
        "for",
        "proto",
        "host",
        "port",
        "client-cert",
        "prefix",
        "scheme",
        "ssl",
    ];
    let others = [
        "forwarded",
        "x-real-ip",
        "x-request-id",
        "x_forwarded_for",
        "x-idempotency-forwarded-for",
        "upgrade",
    ];
    let names = forwarded
        .map(|name| format!("x-forwarded-{name}"))
        .into_iter()
        .chain(others.map(str::to_owned));
    let request = names.fold(app.get("/seen"), |request, name| {
        request.header(name, FORGED)
    });
    let answer = Answer::to(request).await.expect(200);
    assert!(!answer.text.contains(FORGED), "{}", answer.text);

    let (seen, host) = (
        answer.json(),
        app.nginx.url.strip_prefix("https://").unwrap(),
    );
    assert_eq!(seen["scheme"], "https");
    for (name, value) in [
        ("host", host),
        ("x-forwarded-host", host),
        ("x-forwarded-port", host.split_once(':').unwrap().1),
        ("x-forwarded-proto", "https"),
        // The client, and nginx.
        ("x-forwarded-for", "127.0.0.1,127.0.0.1"),
        ("forwarded", "for=127.0.0.1;proto=https"),
    ] {
        assert_eq!(
            seen["headers"][name]
                .as_str()
                .map(|text| text.replace(' ', ""))
                .as_deref(),
            Some(value),
            "{name}"
        );
    }
    // The request ID is nginx's, of 32 digits. Envoy's own would be a UUID, with hyphens.
    assert_eq!(
        seen["headers"]["x-request-id"].as_str().map(str::len),
        Some(32),
        "{seen}"
    );
}

/// An nginx with nothing but `proxy_pass` speaks HTTP/1.0 to `run`.
async fn a_stock_nginx_is_served(app: &DeployedApp<'_>, caller: (&str, &str)) {
    let nginx = Nginx::with_only(&format!("proxy_pass http://{}", app.port.addr())).await;
    let seen = Answer::to(app.client.get(format!("{}/seen", nginx.url)))
        .await
        .expect(200);
    assert_eq!(seen.json()["scheme"], "http");

    let (key, before) = (unique_key(), app.application.runs("uploads").await);
    for boundary in ["first", "second"] {
        let post = app.client.post(format!("{}/api/uploads", nginx.url));
        let answer = Answer::to(upload(post, caller, &key, boundary, b"scan"))
            .await
            .expect(201);
        assert_eq!(answer.json(), json!({"title": "receipt", "size": 4}));
    }
    assert_eq!(app.application.runs("uploads").await, before + 1);
}
