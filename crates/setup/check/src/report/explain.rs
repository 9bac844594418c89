//! Writes the meaning and the remedy of a code, for `validate --explain`.

use serde_json::json;

use super::print::Styles;
use crate::codes::Code;
use crate::spelling::did_you_mean;

/// A code's entry in the table, for a reader without a Markdown viewer.
#[derive(Debug)]
pub struct Explanation {
    code: Code,
    meaning: String,
    remedy: String,
}

/// No code has the name that was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("--explain {name}: there is no such code{suggestion}")]
pub struct UnknownCode {
    name: String,
    suggestion: String,
}

/// Explains the code with this name.
pub fn explain(name: &str) -> Result<Explanation, UnknownCode> {
    let Some(code) = Code::from_name(name) else {
        return Err(UnknownCode {
            name: name.to_owned(),
            suggestion: did_you_mean(name, Code::names()),
        });
    };

    Ok(Explanation {
        code,
        meaning: spell_out_links(code.meaning()),
        remedy: spell_out_links(code.remedy()),
    })
}

impl Explanation {
    pub fn to_json(&self) -> serde_json::Value {
        json!({ "code": self.code, "meaning": self.meaning, "remedy": self.remedy })
    }

    pub fn to_text(&self, styles: &Styles) -> String {
        let Self {
            code,
            meaning,
            remedy,
        } = self;
        let Styles { strong, dim, .. } = styles;

        format!("{strong}{code}{strong:#}: {meaning}\n  {dim}->{dim:#} {remedy}\n")
    }
}

/// Turns Markdown links into plain text: the label, and then the path below `docs/` in parentheses.
fn spell_out_links(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;

    while let Some((head, tail)) = rest.split_once("](")
        && let Some((before, label)) = head.rsplit_once('[')
    {
        text.extend([before, label, " (docs/"]);
        rest = tail;
    }

    text + rest
}
