//! Progress output: one updating line on a terminal, otherwise occasional lines.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

pub struct Progress {
    last_shown: Instant,
    on_terminal: bool,
    line_open: bool,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            last_shown: now(),
            on_terminal: io::stderr().is_terminal(),
            line_open: false,
        }
    }
}

impl Progress {
    /// Shows `text`, unless something was shown a moment ago.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        let pause = Duration::from_millis(if self.on_terminal { 200 } else { 5_000 });
        if now().duration_since(self.last_shown) < pause {
            return;
        }
        self.last_shown = now();

        let mut stderr = io::stderr();
        if self.on_terminal {
            let _ = write!(stderr, "\r\x1b[K{}", text()).and_then(|()| stderr.flush());
            self.line_open = true;
        } else {
            let _ = writeln!(stderr, "{}", text());
        }
    }

    /// Clears the unfinished line.
    pub fn end(&mut self) {
        if self.line_open {
            let _ = write!(io::stderr(), "\r\x1b[K");
            self.line_open = false;
        }
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "progress output needs the real clock"
)]
fn now() -> Instant {
    Instant::now()
}
