//! Everything that `run` prints: lines for people, or one JSON object for each event.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::SocketAddr;

use idempotency::config::{Config, Mode, OnAbandoned, RecordFormat, Rule, StoreConfig};
use idempotency_console::WriteAudit;
use serde_json::{Value, json};

use super::access_log::{Contact, Request};
use super::printer::Printer;
use super::{Setup, hint};
use crate::address::Address;
use crate::exit::{Exit, Failure};
use crate::network;
use crate::output::{DIM, ERROR, GOOD, Output, STRONG, WARNING};
use crate::validate::{active, execution::timeout_of};

const GIBIBYTE: f64 = 1024.0 * 1024.0 * 1024.0;

pub struct Report {
    printer: Printer<Event>,
}

struct Event {
    name: &'static str,
    fields: Value,
    text: String,
    /// Its text belongs on standard error.
    is_problem: bool,
}

impl Event {
    fn warning(message: &str) -> Self {
        let text = format!("{WARNING}warning:{WARNING:#} {message}");
        Self { name: "warning", fields: json!({ "message": message }), text, is_problem: true }
    }

    fn print(mut self, output: &Output) {
        if let (true, Value::Object(members)) = (output.json, &mut self.fields) {
            members.insert("event".to_owned(), json!(self.name));
            output.print_json_line(&self.fields);
        } else if self.is_problem {
            output.print_error(&self.text);
        } else {
            output.print(&format!("{}\n", self.text));
        }
    }
}

impl Report {
    pub fn new(output: Output) -> Self {
        let loss = |count| {
            Event::warning(&format!("{count} lines were dropped, because the output was not read in time"))
        };
        Self { printer: Printer::start(move |event: Event| event.print(&output), loss) }
    }

    /// Prints what is left.
    pub fn finish(self) {
        self.printer.finish();
    }

    pub fn listening(
        &self,
        setup: &Setup<'_>,
        config: &Config,
        listen: SocketAddr,
        admin: Option<SocketAddr>,
        console: Option<&str>,
    ) {
        let (url, upstream) = (format!("http://{listen}"), setup.upstream.to_string());
        let admin = admin.map(|admin| format!("http://{admin}"));
        let address = network::reachable(listen);
        let curl = enforced(config).find_map(|rule| hint::curl(rule, address));
        let grpcurl = enforced(config).find_map(|rule| hint::grpcurl(rule, address));
        let (rate, capacity) = capacity(setup, config);
        let mut notes = vec![store(setup)];
        notes.extend(capacity.into_iter().chain(after_a_crash(config)).chain(after_a_disconnect(config)));

        let mut text = format!("{GOOD}listening on {url}{GOOD:#}\n  forwarding to {upstream}");
        let admin_note = admin.as_ref().map(|admin| format!("Envoy's admin interface is at {admin}"));
        let console_note = console.map(|url| format!("the console is at {STRONG}{url}{STRONG:#}"));
        for note in admin_note.iter().chain(&console_note).chain(&notes) {
            let _ = write!(text, "\n  {note}");
        }
        if let Some(curl) = &curl {
            let _ = write!(text, "\nsend this twice:\n  {STRONG}{curl}{STRONG:#}");
        }
        if let Some(grpcurl) = &grpcurl {
            let _ = write!(
                text,
                "\nfill in a unary method and its message, and send this twice:\n  {STRONG}{grpcurl}{STRONG:#}"
            );
        }
        let fields = json!({
            "url": url,
            "admin": admin,
            "console": console,
            "upstream": upstream,
            "store": if setup.redis.is_some() { "redis" } else { "embedded" },
            "sustained_keys_per_second": rate,
            "curl": curl,
            "grpcurl": grpcurl,
            "notes": notes,
        });
        self.event("listening", fields, &text);
    }

    /// Warns of the ports for operators that other machines reach.
    pub fn open_ports(&self, setup: &Setup<'_>) {
        let is_open =
            |address: Option<SocketAddr>| address.is_some_and(|address| !address.ip().is_loopback());
        if is_open(setup.args.admin) {
            self.warning("everybody who reaches --admin can stop Envoy: keep that address away from clients");
        }
        if is_open(setup.args.console) {
            self.warning(
                "--console has no TLS, so the network can read its token: use a tunnel to 127.0.0.1",
            );
        }
    }

    /// Prints the console's audit lines, which are JSON also without `--json`.
    pub fn audit(&self) -> WriteAudit {
        let express = self.printer.express();
        Box::new(move |line| {
            let line = format!("{line}\n");
            express.print(move || io::stdout().write_all(line.as_bytes()))
        })
    }

    pub fn owes_audit_lines(&self) -> bool {
        self.printer.has_express_lines()
    }

    pub fn request(&self, request: &Request<'_>) {
        let Request { time, method, path, status, duration_ms, outcome, .. } = request;
        let status = request.grpc_status.map(str::to_owned).or_else(|| status.map(|it| it.to_string()));
        let status = status.as_deref().unwrap_or("---");
        let mut text = format!(
            "{DIM}{time}{DIM:#} {method} {} {status} {STRONG}{outcome}{STRONG:#}",
            path.escape_debug()
        );
        if *outcome == "executing" {
            text.push_str(" (the client left, and the request goes on)");
        }
        let _ = write!(text, " {DIM}{duration_ms}ms");
        let attempt = request.attempt.filter(|attempt| *attempt > 1).map(|attempt| attempt.to_string());
        for (name, value) in
            [("rule", request.rule), ("attempt", attempt.as_deref()), ("record", request.record)]
        {
            if let Some(value) = value {
                let _ = write!(text, " {name}={value}");
            }
        }
        self.event("request", json!(request), &format!("{text}{DIM:#}"));
    }

    /// Warns unless the service has answered.
    pub fn contact(&self, upstream: &Address, contact: Contact) {
        self.warning(&match contact {
            Contact::Answered => return,
            Contact::NoConnection => {
                format!("can't reach {upstream}, so requests get 503: start the service, or correct --upstream")
            }
            Contact::NoHandshake => format!(
                "TLS with {upstream} fails, so requests get 503: use the name of its certificate in --upstream, put the file of a \
                 private authority into SSL_CERT_FILE, or use http:// if it has no TLS"
            ),
        });
    }

    pub fn reloaded(&self, file: &str) {
        self.event(
            "reloaded",
            json!({ "file": file }),
            &format!("{GOOD}applied{GOOD:#} the change of {file}"),
        );
    }

    pub fn not_reloaded(&self, failure: &Failure) {
        let text = format!("{ERROR}error:{ERROR:#} {failure}\nthe previous configuration stays in use");
        self.problem("reload_failed", json!({ "error": failure.message }), &text);
    }

    pub fn stopping(&self) {
        self.event(
            "stopping",
            json!({}),
            "stopping when the running requests have finished; Ctrl-C stops at once",
        );
    }

    pub fn stopped(&self) {
        self.event("stopped", json!({}), "stopped");
    }

    pub fn warning(&self, message: &str) {
        self.printer.print(Event::warning(message));
    }

    /// Reports the failure that ends the command, and returns its exit code.
    pub fn failure(&self, failure: &Failure) -> Exit {
        self.problem(
            "error",
            json!({ "error": failure.message }),
            &format!("{ERROR}error:{ERROR:#} {failure}"),
        );
        failure.exit
    }

    fn event(&self, name: &'static str, fields: Value, text: &str) {
        self.printer.print(Event { name, fields, text: text.to_owned(), is_problem: false });
    }

    fn problem(&self, name: &'static str, fields: Value, text: &str) {
        self.printer.print(Event { name, fields, text: text.to_owned(), is_problem: true });
    }
}

fn enforced(config: &Config) -> impl Iterator<Item = &Rule> {
    active(config).filter(|rule| rule.mode == Mode::Enforce)
}

fn store(setup: &Setup<'_>) -> String {
    match &setup.redis {
        Some(redis) if redis.is_cluster => format!("records are in the Redis Cluster at {}", redis.address),
        Some(redis) => format!("records are in Redis at {}", redis.address),
        None => {
            "records are in memory, so a retry after a restart runs again; --redis URL keeps them".to_owned()
        }
    }
}

/// What a record takes in Redis with a response of 1 KiB that doesn't compress: see docs/performance.md.
const fn redis_record_bytes(format: RecordFormat) -> f64 {
    match format {
        RecordFormat::Hash => 2300.0,
        RecordFormat::Compact => 1450.0,
    }
}

/// How many new keys per second the store sustains, as a number if that is known, and as a sentence.
fn capacity(setup: &Setup<'_>, config: &Config) -> (Option<f64>, Option<String>) {
    let sentence = |rate: f64, note: &str| format!("the store sustains {rate:.1} new keys per second {note}");
    let (Some(redis), StoreConfig::Redis(store)) = (&setup.redis, &config.store) else {
        let rate = config.sustained_keys_per_100_seconds().map(|keys| keys as f64 / 100.0);
        return (rate, rate.zip(config.capacity_note()).map(|(rate, note)| sentence(rate, &note)));
    };
    let Some(record_ttl) = active(config).map(|rule| rule.record_ttl).max() else { return (None, None) };
    let rate_of = |records: f64| records / record_ttl.as_secs_f64();
    let record_bytes = redis_record_bytes(store.format);
    let limits = [
        (
            redis.max_bytes.map(|bytes| bytes as f64 / record_bytes),
            "with responses of 1 KiB (maxmemory of Redis)",
        ),
        (
            store.max_bytes.map(|bytes| bytes as f64 / 1024.0),
            "with responses of 1 KiB (store.redis.max_bytes)",
        ),
        (store.max_records.map(f64::from), "(store.redis.max_records)"),
    ];
    let known = limits.into_iter().filter_map(|(records, note)| Some((rate_of(records?), note)));
    if let Some((rate, note)) = known.min_by(|one, other| one.0.total_cmp(&other.0)) {
        return (Some(rate), Some(sentence(rate, note)));
    }
    let rate = f64::from(crate::init::RATE);
    let needed = rate / rate_of(GIBIBYTE / record_bytes);
    let note = format!("for each {needed:.2} GiB of memory that Redis has, with responses of 1 KiB");
    (None, Some(sentence(rate, &note)))
}

fn after_a_crash(config: &Config) -> Option<String> {
    let taking_over = enforced(config).filter(|rule| rule.on_abandoned == OnAbandoned::Takeover);
    let mishap = match config.store {
        StoreConfig::Redis(_) => "Envoy crashes during a request, or loses Redis for longer than lock_ttl",
        StoreConfig::SharedData(_) => "Envoy crashes during a request",
    };
    let Some(lease) = taking_over.map(|rule| rule.lock_ttl).min() else {
        let note =
            format!("on_abandoned is retain: if {mishap}, its retries get 424 while its record is kept");
        return enforced(config).next().map(|_| note);
    };
    Some(format!(
        "on_abandoned is takeover: if {mishap}, a retry after {} runs it again; with retain \
         (--on-abandoned retain) it gets 424",
        humantime::format_duration(lease)
    ))
}

fn after_a_disconnect(config: &Config) -> Option<String> {
    let inline: Vec<&str> =
        enforced(config).filter(|rule| timeout_of(rule).is_none()).map(|rule| rule.name.as_str()).collect();
    (!inline.is_empty()).then(|| {
        format!(
            "execution is inline ({}): a client that times out cancels its request, and only `execution: detached` gives its \
             retry the response",
            inline.join(", ")
        )
    })
}
