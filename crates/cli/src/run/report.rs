//! Everything that `run` prints: lines for people, or one JSON object for each event.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::SocketAddr;

use idempotency::config::Config;
use idempotency_console::WriteAudit;
use serde_json::{Value, json};

use super::access_log::{Contact, Request};
use super::notes::{after_a_crash, after_a_disconnect, capacity, risks, store};
use super::printer::Printer;
use super::{Setup, hint};
use crate::address::Address;
use crate::exit::{Exit, Failure};
use crate::network;
use crate::output::{DIM, ERROR, GOOD, Output, STRONG, WARNING};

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
        let curl = config.enforced_rules().find_map(|rule| hint::curl(rule, address));
        let grpcurl = config.enforced_rules().find_map(|rule| hint::grpcurl(rule, address));
        let (rate, capacity) = capacity(setup, config);
        let mut notes = vec![store(setup)];
        notes.extend(risks(setup));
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
