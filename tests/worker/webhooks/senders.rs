//! How each sender of webhooks delivers an event. `docs/reference/recipes.md` names the sources,
//! and what they leave open.

use std::time::Duration;

use simulation::proxy::Request;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// In `headers` and `body`, `EVENT` stands for the event's id, `ATTEMPT` for what is new in each
/// delivery, and `SECRET` for what a forger lacks.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    pub recipe: &'static str,
    pub path: &'static str,
    pub headers: &'static [(&'static str, &'static str)],
    pub body: &'static str,
    /// How long the sender waits for a response.
    pub timeout: Duration,
    /// Seconds from the first delivery to each retry. Of a long schedule, these are the first
    /// retries and the last.
    pub retries: &'static [u64],
    /// Whether the sender retries after this status.
    pub is_retried: fn(u16) -> bool,
    /// Replacements, each of which gives another event, or another subscriber, under the same id.
    pub siblings: &'static [(&'static str, &'static str)],
}

impl Sender {
    /// The genuine request for an event. `attempt` is 0 for its first delivery.
    pub fn delivery(&self, event: &str, attempt: usize) -> Request {
        self.changed(event, attempt, ("SECRET", "genuine"))
    }

    /// A request with the event's ID, but with a wrong secret.
    pub fn forgery(&self, event: &str) -> Request {
        self.changed(event, 0, ("SECRET", "guessed"))
    }

    /// A delivery in whose headers and body `from` is replaced with `to`, before the placeholders
    /// are filled.
    pub fn changed(&self, event: &str, attempt: usize, (from, to): (&str, &str)) -> Request {
        let fill = |text: &str| {
            let text = text.replace(from, to).replace("SECRET", "genuine");
            text.replace("EVENT", event)
                .replace("ATTEMPT", &"1".repeat(attempt + 1))
        };
        let request = post(self.path, &fill(self.body));
        self.headers.iter().fold(request, |request, (name, value)| {
            request.with(name, fill(value))
        })
    }
}

/// A POST to `hooks.test` with neither a key's header nor a caller's.
pub fn post(path: &str, body: &str) -> Request {
    let request = Request::post("", body)
        .without("idempotency-key")
        .without("x-account-id");
    at(
        request.with("content-length", body.len().to_string()),
        "hooks.test",
        path,
    )
}

/// Addresses a request, both in its headers and in the attributes that a recipe's scope reads.
pub fn at(request: Request, host: &str, path: &str) -> Request {
    let request = request.with(":authority", host).with(":path", path);
    request
        .attribute("request/host", host)
        .attribute("request/path", path)
}

/// Returns the first sender that uses this recipe.
pub fn named(recipe: &str) -> Sender {
    *SENDERS
        .iter()
        .find(|sender| sender.recipe == recipe)
        .unwrap()
}

const JSON: (&str, &str) = ("content-type", "application/json");
const SUBSCRIPTION: (&str, &str) = (
    "x-amz-sns-subscription-arn",
    "arn:aws:sns:eu-west-1:1:orders:first",
);

const STRIPE: Sender = Sender {
    recipe: "stripe",
    path: "/webhooks/stripe",
    headers: &[JSON, ("stripe-signature", "t=ATTEMPT,v1=SECRET")],
    body: r#"{"id": "EVENT", "object": "event", "type": "charge.succeeded", "pending_webhooks": ATTEMPT}"#,
    timeout: Duration::from_secs(10),
    retries: &[MINUTE, HOUR, 4 * HOUR, 3 * DAY],
    is_retried: |_| true,
    siblings: &[],
};

const CLOUDEVENTS: Sender = Sender {
    recipe: "cloudevents",
    path: "/webhooks/cloudevents",
    headers: &[
        JSON,
        ("ce-specversion", "1.0"),
        ("ce-id", "EVENT"),
        ("ce-source", "/shops/a,b"),
    ],
    body: r#"{"id": 17, "source": "web", "sent": ATTEMPT}"#,
    retries: &[10, 40, 100, DAY],
    // The specification leaves it open, so this is the least that senders do.
    is_retried: is_server_error_or_429,
    siblings: &[("/shops/a,b", "/shops/a,c")],
    ..STRIPE
};

const SNS: Sender = Sender {
    recipe: "sns",
    path: "/webhooks/sns",
    headers: &[
        ("content-type", "text/plain; charset=UTF-8"),
        ("x-amz-sns-message-type", "Notification"),
        ("x-amz-sns-message-id", "EVENT"),
        SUBSCRIPTION,
    ],
    body: r#"{"Type": "Notification", "MessageId": "EVENT", "Message": "paid", "Signature": "SECRET"}"#,
    timeout: Duration::from_secs(15),
    retries: &[20, 40, 60],
    is_retried: is_server_error_or_429,
    siblings: &[("orders:first", "orders:second")],
};

const PAYPAL: Sender = Sender {
    recipe: "paypal-ipn",
    path: "/webhooks/paypal-ipn",
    headers: &[("content-type", "application/x-www-form-urlencoded")],
    body: "txn_id=EVENT&payment_status=Pending&last_name=M%FCller&charset=windows-1252&verify_sign=SECRET",
    timeout: Duration::from_secs(30),
    retries: &[MINUTE, 5 * MINUTE, HOUR, 4 * DAY],
    siblings: &[("Pending", "Completed")],
    ..STRIPE
};

pub const SENDERS: [Sender; 14] = [
    STRIPE,
    Sender {
        recipe: "github",
        path: "/webhooks/github",
        headers: &[
            JSON,
            ("x-github-delivery", "EVENT"),
            ("x-github-hook-id", "1001"),
        ],
        body: r#"{"action": "opened"}"#,
        // Someone asks for these redeliveries.
        retries: &[HOUR, DAY, 3 * DAY],
        siblings: &[("1001", "1002")],
        ..STRIPE
    },
    Sender {
        recipe: "standard-webhooks",
        path: "/webhooks/standard",
        headers: &[
            JSON,
            ("webhook-id", "EVENT"),
            ("webhook-timestamp", "ATTEMPT"),
        ],
        body: r#"{"type": "invoice.paid"}"#,
        timeout: Duration::from_secs(15),
        retries: &[
            5,
            5 * MINUTE + 5,
            35 * MINUTE + 5,
            75 * HOUR + 35 * MINUTE + 5,
        ],
        ..STRIPE
    },
    Sender {
        recipe: "adyen",
        path: "/webhooks/adyen",
        headers: &[JSON],
        body: r#"{"live": "true", "notificationItems": [{"NotificationRequestItem": {"eventCode": "AUTHORISATION",
            "pspReference": "EVENT", "success": "false", "merchantAccountCode": "ShopEU", "eventDate": "ATTEMPT"}}]}"#,
        retries: &[2 * MINUTE, 7 * MINUTE, 17 * MINUTE, 30 * DAY],
        siblings: &[
            ("false", "true"),
            ("AUTHORISATION", "CAPTURE"),
            ("ShopEU", "ShopUS"),
        ],
        ..STRIPE
    },
    // The same event comes in binary mode, and in structured mode.
    CLOUDEVENTS,
    Sender {
        headers: &[("content-type", "application/cloudevents+json")],
        body: r#"{"specversion": "1.0", "id": "EVENT", "source": "/shops/a,b", "data": {"sent": ATTEMPT}}"#,
        ..CLOUDEVENTS
    },
    Sender {
        recipe: "square",
        path: "/webhooks/square",
        headers: &[JSON, ("square-retry-number", "ATTEMPT")],
        body: r#"{"merchant_id": "M", "type": "payment.created", "event_id": "EVENT"}"#,
        retries: &[MINUTE, 3 * MINUTE, 7 * MINUTE, 72 * HOUR],
        ..STRIPE
    },
    Sender {
        recipe: "shopify",
        path: "/webhooks/shopify",
        headers: &[
            JSON,
            ("x-shopify-event-id", "shared"),
            ("x-shopify-webhook-id", "EVENT-first"),
        ],
        body: r#"{"id": 820982911946154508}"#,
        timeout: Duration::from_secs(5),
        retries: &[MINUTE, 3 * MINUTE, 7 * MINUTE, 4 * HOUR],
        siblings: &[("-first", "-second")],
        ..STRIPE
    },
    Sender {
        recipe: "slack",
        path: "/webhooks/slack",
        headers: &[
            JSON,
            ("x-slack-retry-num", "ATTEMPT"),
            ("x-slack-signature", "v0=ATTEMPT"),
        ],
        body: r#"{"type": "event_callback", "token": "first-SECRET", "event_id": "EVENT"}"#,
        timeout: Duration::from_secs(3),
        retries: &[0, MINUTE, 6 * MINUTE, 25 * HOUR],
        siblings: &[("first-", "second-")],
        ..STRIPE
    },
    SNS,
    // With raw delivery, the body is the publisher's.
    Sender {
        headers: &[JSON, ("x-amz-sns-message-id", "EVENT"), SUBSCRIPTION],
        body: r#"{"MessageId": "the-publishers-own"}"#,
        ..SNS
    },
    PAYPAL,
    // These two kinds of message lack a part of the usual key.
    Sender {
        body: "txn_type=new_case&txn_id=T1&verify_sign=EVENT-SECRET",
        siblings: &[],
        ..PAYPAL
    },
    Sender {
        body: "txn_type=subscr_cancel&subscr_id=I-1&verify_sign=EVENT-SECRET",
        siblings: &[],
        ..PAYPAL
    },
];

const fn is_server_error_or_429(status: u16) -> bool {
    status >= 500 || status == 429
}
