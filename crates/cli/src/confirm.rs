//! The confirmation prompt.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Write as _};

use crate::exit::Failure;

/// Prompts on standard error unless `yes` is set. Only the full word "yes" confirms. Reads from the
/// terminal if standard input is already consumed.
pub fn confirm(question: &str, yes: bool, is_stdin_taken: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }

    let terminal = if is_stdin_taken {
        File::open("/dev/tty").ok()
    } else {
        None
    };
    if terminal.is_none() && (is_stdin_taken || !io::stdin().is_terminal()) {
        return Err(Failure::unconfirmed(
            "standard input is not a terminal, so this can't be confirmed. Nothing was changed. Use --yes to skip the confirmation",
        ));
    }

    let mut stderr = io::stderr();
    let _ = write!(stderr, "{question} Type yes: ").and_then(|()| stderr.flush());
    let mut answer = String::new();
    let _ = match terminal {
        Some(terminal) => BufReader::new(terminal).read_line(&mut answer),
        None => io::stdin().read_line(&mut answer),
    };

    if answer.trim() == "yes" {
        return Ok(());
    }
    Err(Failure::unconfirmed("not confirmed. Nothing was changed"))
}
