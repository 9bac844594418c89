//! A console together with the operator who has started it.

use std::ops::Deref;
use std::process::Command;

use serde_json::Value;

use super::command;
use crate::{Console, Operator};

pub const RELEASE: [(&str, &str); 1] = [("action", "release")];
pub const FORGET: [(&str, &str); 1] = [("action", "forget")];
pub const RESOLVE: [(&str, &str); 4] = [
    ("action", "resolve"),
    ("status", "201"),
    ("headers", "location: /payments/pay-7"),
    ("body", "{\"id\":\"pay-7\"}"),
];

pub struct OnCall {
    pub console: Console,
    operator: Operator,
}

pub fn console(redis: &str, arguments: &[&str]) -> Command {
    command(&[&["console", "--redis", redis], arguments].concat())
}

impl OnCall {
    pub async fn start(redis: &str, arguments: &[&str]) -> Self {
        Self::from_command(console(redis, arguments)).await
    }

    pub async fn from_command(command: Command) -> Self {
        let console = Console::start(command);
        Self {
            operator: Operator::sign_in(console.url()).await,
            console,
        }
    }

    /// One member of each audit line.
    pub fn audited(&self, member: &str) -> Vec<Value> {
        self.console
            .audit_lines()
            .iter()
            .map(|line| line[member].clone())
            .collect()
    }
}

impl Deref for OnCall {
    type Target = Operator;

    fn deref(&self) -> &Operator {
        &self.operator
    }
}
