//! Everything that `run` prints: lines for people, or one JSON object for each event.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::Duration;

use anstyle::Style;
use envoy_templates::address::Address;
use idempotency_console::reachable;
use idempotency_records::audit::WriteAudit;
use idempotency_run::{Contact, Event, Reporter, Request, Started, Work};
use serde_json::{Value, json};

use super::hint;
use super::notes::{after_a_crash, after_a_disconnect, capacity, risks, store};
use super::printer::Printer;
use crate::drain_report;
use crate::exit::{Exit, Failure};
use crate::output::{DIM, GOOD, Output, STRONG, error_line, warning_line};
use crate::progress::Progress;

const MEGABYTE: u64 = 1_000_000;

pub struct TerminalReporter {
    printer: Printer<Line>,
    download: RefCell<Progress>,
    is_json: bool,
    has_colors: bool,
}

struct Line {
    name: &'static str,
    fields: Value,
    text: String,
    /// Whether the text belongs on standard error.
    is_problem: bool,
}

impl Line {
    fn warning(message: &str) -> Self {
        let text = warning_line(message);
        Self {
            name: "warning",
            fields: json!({ "message": message }),
            text,
            is_problem: true,
        }
    }

    /// Prints the line as a JSON event or as text.
    fn print(mut self, output: &Output) {
        if output.json
            && let Value::Object(members) = &mut self.fields
        {
            members.insert("event".to_owned(), json!(self.name));
            output.print_json_line(&self.fields);
        } else if self.is_problem {
            output.print_error(&self.text);
        } else {
            output.print(&format!("{}\n", self.text));
        }
    }
}

impl Reporter for TerminalReporter {
    fn event(&self, event: Event<'_>) {
        match event {
            Event::Search(line) => drop(writeln!(io::stderr(), "{line}")),
            Event::Downloading { received, total } => {
                self.download
                    .borrow_mut()
                    .show(|| format!("{} of {} MB", received / MEGABYTE, total / MEGABYTE));
            }
            Event::DownloadEnded => self.download.borrow_mut().end(),
            Event::WaitingForEnvoy { waited } => self.print_waiting_for_envoy(waited),
            Event::Started(started) => self.print_started(&started),
            Event::Request(request) => self.print_request(&request),
            Event::Contact { upstream, contact } => self.print_contact_warning(upstream, contact),
            Event::StoreRecovered => {
                self.print(
                    "store_recovered",
                    json!({}),
                    &format!("{GOOD}the store works again{GOOD:#}"),
                );
            }
            Event::Reloaded { file, .. } | Event::Unchanged { file } => self.print_reloaded(file),
            Event::NotReloaded(error) => self.print_not_reloaded(error),
            Event::Warning(message) | Event::Note(message) => self.print_warning(message),
            Event::Warnings { each, grouped } => {
                for message in if self.is_json { each } else { grouped } {
                    self.print_warning(message);
                }
            }
            Event::Renewed => self.print(
                "renewed",
                json!({}),
                &format!("{GOOD}applied{GOOD:#} the new certificate"),
            ),
            Event::Uncovered { path, more } => {
                self.print_note(
                    "uncovered",
                    path,
                    more,
                    "no rule covers POST",
                    "so a retry of it runs again",
                );
            }
            Event::BufferedStream { path, more } => self.print_note(
                "buffered_stream",
                path,
                more,
                "the client got no event before the last from",
                "because its rule is detached: put a copy of that rule for this path in front of it, and give the copy \
                 another name and `execution: inline`. Without a settings file, use --inline",
            ),
            Event::Stopping => self.print_stopping(),
            Event::Waiting { work, limit } => self.print_waiting(work, limit),
            Event::Drained(report) => {
                for warning in drain_report::warnings(report) {
                    self.print_warning(&warning);
                }
            }
            Event::Stopped => self.print_stopped(),
            // The narration has `Started` and `Waiting` in their place.
            Event::Starting { .. } | Event::Ready(_) | Event::Awaiting { .. } => {}
        }
    }

    /// Returns a writer of audit lines, which are JSON also without `--json`.
    fn audit(&self) -> WriteAudit {
        let sender = self.printer.priority_sender();
        Box::new(move |line| {
            let line = format!("{line}\n");
            sender.print(move || io::stdout().write_all(line.as_bytes()))
        })
    }

    fn owes_audit_lines(&self) -> bool {
        self.printer.has_priority_lines()
    }
}

impl TerminalReporter {
    /// Starts the thread that prints the events. Call `finish` to wait for its last lines.
    pub fn new(output: Output) -> Self {
        let loss = |count| {
            Line::warning(&format!(
                "{count} lines were dropped, because the output was not read in time"
            ))
        };
        Self {
            is_json: output.json,
            has_colors: output.has_colors(),
            printer: Printer::start(move |line: Line| line.print(&output), loss),
            download: RefCell::default(),
        }
    }

    /// Prints what is left.
    pub fn finish(self) {
        self.printer.finish();
    }

    /// The text goes to standard error, so that the standard output still begins with the address.
    fn print_waiting_for_envoy(&self, waited: Duration) {
        let seconds = waited.as_secs();
        let text = format!(
            "still waiting for Envoy after {seconds} s: it is at work, and loads the filter slowly if it gets little CPU"
        );
        self.print_problem("waiting_for_envoy", json!({ "seconds": seconds }), &text);
    }

    /// Prints the start-up message: the addresses, notes on the store and the rules, and a command
    /// to try.
    fn print_started(&self, started: &Started<'_>) {
        let Started {
            listen,
            is_tls,
            admin,
            probes,
            console,
            upstream,
            config,
            ..
        } = *started;
        let url = format!("{}://{listen}", hint::scheme(is_tls));
        let upstream = upstream.to_string();
        let admin = admin.map(|address| format!("http://{address}"));
        let probes = probes.map(|address| format!("http://{address}"));

        let address = reachable(listen);
        let curl = config
            .enforced_rules()
            .find_map(|rule| hint::curl(rule, address, is_tls));
        let grpcurl = config
            .enforced_rules()
            .find_map(|rule| hint::grpcurl(rule, address, is_tls));

        let (rate, capacity) = capacity(started);
        let (store, store_note) = store(started);
        let notes = start_notes(started, store_note, capacity);

        let mut text = format!("{GOOD}listening on {url}{GOOD:#}\n  forwarding to {upstream}");
        if let Some(url) = &admin {
            let _ = write!(text, "\n  Envoy's admin interface is at {url}");
        }
        if let Some(url) = &probes {
            let _ = write!(text, "\n  /healthz, /readyz and /metrics are at {url}");
        }
        if let Some(url) = console {
            let _ = write!(text, "\n  the console is at {STRONG}{url}{STRONG:#}");
        }
        for note in &notes {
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

        let database = started.database.map(|database| {
            json!({ "location": database.location.to_string(), "is_new": database.is_new })
        });
        let fields = json!({
            "url": url,
            "admin": admin,
            "admin_listen": probes,
            "console": console,
            "upstream": upstream,
            "store": store,
            "database": database,
            "sustained_keys_per_second": rate,
            "curl": curl,
            "grpcurl": grpcurl,
            "notes": notes,
        });
        self.print("listening", fields, &text);
    }

    /// Prints the log line of one request.
    fn print_request(&self, request: &Request<'_>) {
        // This runs for each request, so only the form that is printed is made.
        if self.is_json {
            return self.print("request", json!(request), "");
        }

        let [dim, strong] = if self.has_colors {
            [DIM, STRONG]
        } else {
            [Style::new(); 2]
        };
        let Request {
            time,
            method,
            path,
            duration_ms,
            outcome,
            ..
        } = request;
        let status = shown_status(request);
        let status = status.as_deref().unwrap_or("---");
        let mut text = format!(
            "{dim}{time}{dim:#} {method} {} {status} {strong}{outcome}{strong:#}",
            path.escape_debug()
        );

        if *outcome == "executing" {
            text.push_str(match request.status {
                None => " (the client left, and the request goes on)",
                Some(_) => " (the request goes on, and a retry with its key gets the result)",
            });
        }
        if let Some(why) = request.token_failure {
            let _ = write!(text, " ({})", why.escape_debug());
        }

        let _ = write!(text, " {dim}{duration_ms}ms");
        write_request_fields(&mut text, request);

        self.print("request", Value::Null, &format!("{text}{dim:#}"));
    }

    /// Warns unless the service has answered.
    fn print_contact_warning(&self, upstream: &Address, contact: Contact) {
        self.print_warning(&match contact {
            Contact::Answered => return,
            Contact::NoConnection => {
                format!("can't reach {upstream}, so requests get 503: start the service, or correct --upstream")
            }
            Contact::NoHandshake => format!(
                "TLS with {upstream} fails, so requests get 503: use the name of its certificate in --upstream, name a file with the \
                 system's authorities and your private one in SSL_CERT_FILE, or use http:// if it has no TLS"
            ),
        });
    }

    fn print_reloaded(&self, file: &str) {
        self.print(
            "reloaded",
            json!({ "file": file }),
            &format!("{GOOD}applied{GOOD:#} the change of {file}"),
        );
    }

    fn print_not_reloaded(&self, error: &str) {
        self.print_problem(
            "reload_failed",
            json!({ "error": error }),
            &error_line(error),
        );
    }

    fn print_stopping(&self) {
        self.print(
            "stopping",
            json!({}),
            "stopping when the running requests have finished; Ctrl-C stops at once",
        );
    }

    /// Prints what a stop still waits for, and for how long at most.
    fn print_waiting(&self, work: Work, limit: Duration) {
        let parts = [
            (work.executions, "execution", "executions"),
            (
                work.unstored,
                "result that is not stored yet",
                "results that are not stored yet",
            ),
            (
                work.releases,
                "key that is not released yet",
                "keys that are not released yet",
            ),
            (work.requests, "open request", "open requests"),
            (
                work.streams,
                "event stream or WebSocket",
                "event streams or WebSockets",
            ),
        ];

        let mut named = Vec::new();
        for (count, singular, plural) in parts {
            match count {
                0 => {}
                1 => named.push(format!("1 {singular}")),
                _ => named.push(format!("{count} {plural}")),
            }
        }

        let text = format!(
            "waiting for {}: {} s at most",
            named.join(", "),
            limit.as_millis().div_ceil(1000)
        );
        self.print("waiting", json!(work), &text);
    }

    /// Prints the event `name` about a request to `path`, whose text has the path between `before`
    /// and `after`. `more` counts the similar requests since the last such note.
    fn print_note(&self, name: &'static str, path: &str, more: u64, before: &str, after: &str) {
        let others = if more == 0 {
            String::new()
        } else {
            format!(" ({more} more like it since the last note)")
        };
        let text = format!(
            "{STRONG}note:{STRONG:#} {before} {}, {after}{others}",
            path.escape_debug()
        );
        self.print(name, json!({ "path": path, "more": more }), &text);
    }

    fn print_stopped(&self) {
        self.print("stopped", json!({}), "stopped");
    }

    fn print_warning(&self, message: &str) {
        self.printer.print(Line::warning(message));
    }

    /// Reports the failure that ends the command, and returns its exit code.
    pub fn print_failure(&self, failure: &Failure) -> Exit {
        self.print_problem(
            "error",
            json!({ "error": failure.message }),
            &error_line(failure),
        );
        failure.exit
    }

    fn print(&self, name: &'static str, fields: Value, text: &str) {
        self.printer.print(Line {
            name,
            fields,
            text: text.to_owned(),
            is_problem: false,
        });
    }

    fn print_problem(&self, name: &'static str, fields: Value, text: &str) {
        self.printer.print(Line {
            name,
            fields,
            text: text.to_owned(),
            is_problem: true,
        });
    }
}

/// Collects the notes that follow the addresses at the start, in the order in which they are
/// printed.
fn start_notes(started: &Started<'_>, store_note: String, capacity: Option<String>) -> Vec<String> {
    let mut notes = vec![store_note];
    if let Some(endpoint) = started.settle {
        notes.push(format!("{endpoint} is asked about failed requests"));
    }
    notes.extend(risks(started));
    notes.extend(capacity);
    notes.extend(after_a_crash(started.config));
    notes.extend(after_a_disconnect(started.config));
    notes
}

/// The gRPC status of a call, or else the HTTP status, if there was a response.
fn shown_status(request: &Request<'_>) -> Option<String> {
    match request.grpc_status {
        Some(name) => Some(name.to_owned()),
        None => request.status.map(|code| code.to_string()),
    }
}

/// Appends the `name=value` fields of a request's log line.
fn write_request_fields(text: &mut String, request: &Request<'_>) {
    let attempt = request
        .attempt
        .filter(|attempt| *attempt > 1)
        .map(|attempt| attempt.to_string());
    for (name, value) in [
        ("rule", request.rule),
        ("attempt", attempt.as_deref()),
        ("record", request.record),
        ("first_status", request.first_status),
        ("request_id", request.request_id),
    ] {
        if let Some(value) = value {
            let _ = write!(text, " {name}={value}");
        }
    }
}
