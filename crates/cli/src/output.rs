//! Prints text or JSON, and decides whether to use colours.

use std::fmt::Display;
use std::io::{self, Write};

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use clap::ValueEnum;

use crate::exit::{Exit, Failure};

/// When to print colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// Use colours if standard output is a terminal and NO_COLOR is not set.
    Auto,
    Always,
    Never,
}

pub const ERROR: Style = AnsiColor::Red.on_default().bold();
pub const WARNING: Style = AnsiColor::Yellow.on_default().bold();
pub const GOOD: Style = AnsiColor::Green.on_default().bold();
pub const STRONG: Style = Style::new().bold();
pub const DIM: Style = Style::new().dimmed();

pub const WARNING_LABEL: &str = "warning:";

pub fn warning_line(text: impl Display) -> String {
    format!("{WARNING}{WARNING_LABEL}{WARNING:#} {text}")
}

pub fn error_line(text: impl Display) -> String {
    format!("{ERROR}error:{ERROR:#} {text}")
}

/// The output options of a subcommand.
#[derive(Debug, Clone)]
pub struct Output {
    pub json: bool,
    color: ColorChoice,
}

impl Output {
    pub fn new(json: bool, color: Color) -> Self {
        let color = match color {
            Color::Auto => ColorChoice::Auto,
            Color::Always => ColorChoice::Always,
            Color::Never => ColorChoice::Never,
        };
        Self { json, color }
    }

    /// Standard output. It strips escape sequences if colours are off.
    pub fn stdout(&self) -> impl Write {
        AutoStream::new(io::stdout(), self.color)
    }

    pub fn has_colors(&self) -> bool {
        AutoStream::new(io::stdout(), self.color).current_choice() != ColorChoice::Never
    }

    /// Prints `value` as JSON, indented.
    pub fn print_json(&self, value: &serde_json::Value) {
        self.print(&format!("{value:#}\n"));
    }

    /// Prints `value` as JSON on one line, for programs that read line by line.
    pub fn print_json_line(&self, value: &serde_json::Value) {
        self.print(&format!("{value}\n"));
    }

    /// Prints `text` to standard output. A closed pipe (`| head`) is not an error.
    pub fn print(&self, text: &str) {
        let write = |out: &mut dyn Write| out.write_all(text.as_bytes()).and_then(|()| out.flush());
        // Text without escape sequences skips the stream that strips them, which would be most of
        // the work for the line that `run` prints for each request.
        let _ = if text.contains('\x1b') {
            write(&mut self.stdout())
        } else {
            write(&mut io::stdout())
        };
    }

    /// Prints a line to standard error, in one write: a log that also has standard output would
    /// otherwise get another thread's line in the middle of it.
    pub fn print_error(&self, line: &str) {
        let choice = AutoStream::new(io::stderr(), self.color).current_choice();
        let text = if choice == ColorChoice::Never {
            format!("{}\n", anstream::adapter::strip_str(line))
        } else {
            format!("{line}\n")
        };

        let _ = io::stderr().write_all(text.as_bytes());
    }

    pub fn warn(&self, text: &str) {
        self.print_error(&warning_line(text));
    }

    pub fn warn_of(&self, warnings: impl IntoIterator<Item = impl Display>) {
        for warning in warnings {
            self.warn(&warning.to_string());
        }
    }

    /// Reports a failure and returns its exit code.
    pub fn report_failure(&self, failure: &Failure) -> Exit {
        if self.json {
            self.print_json(&serde_json::json!({ "error": failure.message }));
        } else {
            self.print_error(&error_line(failure));
        }
        failure.exit
    }
}
