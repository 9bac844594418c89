//! The output: one block for each request, with a mark that says whether the result was as
//! expected.

use std::io::IsTerminal as _;

use serde_json::Value;
use testkit::{Request, Response};

/// The headers to print.
const SHOWN: [&str; 4] = [
    "location",
    "idempotent-replayed",
    "x-idempotency-refusal",
    "retry-after",
];

/// The output so far.
pub struct Page {
    colour: bool,
    chapters: u32,
    differences: Vec<String>,
}

impl Page {
    /// Coloured on a terminal, unless NO_COLOR is set.
    pub fn new() -> Self {
        let colour = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Self {
            colour,
            chapters: 0,
            differences: Vec::new(),
        }
    }

    pub fn chapter(&mut self, title: &str) {
        self.chapters += 1;
        println!(
            "\n{}",
            self.paint("1", &format!("{:>2}  {title}", self.chapters))
        );
    }

    /// Prints a request and its repeat count.
    pub fn request(&self, request: &Request, times: usize) {
        println!(
            "    > POST {path:<28} key {key:<12} account {account:<7} {body}{times}",
            path = request.path,
            key = request.value("idempotency-key").unwrap_or("(none)"),
            account = request.value("x-account-id").unwrap_or_default(),
            body = String::from_utf8_lossy(&request.body),
            times = if times > 1 {
                format!("   × {times}")
            } else {
                String::new()
            },
        );
    }

    /// Prints a response, prefixed with `count`.
    pub fn response(&self, count: &str, response: &Response) {
        let shown = |name: &&str| Some(format!("{name}: {}", response.header(name)?));
        let headers: Vec<String> = SHOWN.iter().filter_map(shown).collect();
        let tint = if response.status < 400 { "32" } else { "33" };
        println!(
            "    < {count}{status}  {headers:<53}  {body}",
            status = self.paint(tint, &response.status.to_string()),
            headers = headers.join("  "),
            body = summary(response)
        );
    }

    /// Prints an event in place of a response.
    pub fn event(&self, text: &str) {
        println!("    < ({text})");
    }

    pub fn command(&self, line: &str, output: &str) {
        println!("    $ {line}");
        output.lines().for_each(|line| println!("      {line}"));
    }

    /// Prints whether a block met its expectations.
    pub fn verdict(&mut self, what: &str, differences: &[String]) {
        let (tint, mark) = if differences.is_empty() {
            ("32", "✓")
        } else {
            ("31", "✗")
        };
        println!("    {} {what}", self.paint(tint, mark));
        for difference in differences {
            println!("      {}", self.paint("31", difference));
            self.differences
                .push(format!("{}: {difference}", self.chapters));
        }
    }

    /// Prints the summary. Returns whether all expectations were met.
    pub fn conclude(&self, counters: &[String]) -> bool {
        println!("\nThe filter counted: {}.", counters.join(", "));
        if self.differences.is_empty() {
            let success = "All responses and execution counts matched expectations.";
            println!("{}", self.paint("32", success));
            return true;
        }
        println!("{}", self.paint("31", "These expectations were not met:"));
        for difference in &self.differences {
            println!("  chapter {difference}");
        }
        false
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.colour {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// A problem's title and reason, or the body itself.
fn summary(response: &Response) -> String {
    let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    match (problem["title"].as_str(), problem["reason"].as_str()) {
        (Some(title), Some(reason)) => format!("{title} (reason: {reason})"),
        (Some(title), None) => title.to_owned(),
        (None, _) => response.text().chars().take(120).collect(),
    }
}
