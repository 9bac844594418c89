//! Reads the steps of a page from its marks, such as `<!-- test: run -->`, or `<!-- test/redis: run
//! -->` for one variant.

use testkit::files::read;

const MARK: &str = "<!-- test";
const FENCE: &str = "```";

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The folder of the repository in which all terminals begin, in place of an empty one.
    In(String),
    /// A page whose steps come first, up to the one that starts the proxy.
    After(String),
    /// Servers, tools and further ports.
    Needs(Vec<String>),
    /// A block that the reader saves as this file.
    Save { file: String, text: String },
    /// A block that shows this file of the repository.
    Shows { file: String, text: String },
    /// A script that keeps running, and serves on these ports.
    Start { ports: Vec<u16>, script: String },
    /// Ctrl-C in the terminal that serves this port.
    Stop { port: u16 },
    /// A script that must end with this exit status.
    Run { status: i32, script: String },
    /// Lines that the last `Run` must have printed.
    Prints(String),
}

/// The common steps and those of these variants, each with the number of its line.
pub fn steps(page: &str, variants: &[&str]) -> Vec<(usize, Step)> {
    let text = read(page);
    let lines: Vec<&str> = text.lines().collect();
    let step = |(index, line): (usize, &&str)| {
        let (suffix, mark) = line.trim().strip_prefix(MARK)?.split_once(": ")?;
        let variant = suffix.strip_prefix('/');
        if variant.is_some_and(|variant| !variants.contains(&variant)) {
            return None;
        }

        let step = parse(mark, &lines[index + 1..]);
        Some((
            index + 1,
            step.unwrap_or_else(|| panic!("{page}:{}: no step, or no block after it", index + 1)),
        ))
    };
    lines.iter().enumerate().filter_map(step).collect()
}

/// Parses a mark's text after its colon. `rest` has the page's lines below the mark.
fn parse(mark: &str, rest: &[&str]) -> Option<Step> {
    let words: Vec<&str> = mark.strip_suffix("-->")?.split_whitespace().collect();
    Some(match words[..] {
        ["in", folder] => Step::In(folder.to_owned()),
        ["after", page] => Step::After(page.to_owned()),
        ["needs", ref names @ ..] => {
            Step::Needs(names.iter().map(|&name| name.to_owned()).collect())
        }
        ["save", file] => Step::Save {
            file: file.to_owned(),
            text: block(rest)?,
        },
        ["shows", file] => Step::Shows {
            file: file.to_owned(),
            text: block(rest)?,
        },
        ["start", ref ports @ ..] if !ports.is_empty() => Step::Start {
            ports: ports
                .iter()
                .map(|port| port.parse().ok())
                .collect::<Option<_>>()?,
            script: block(rest)?,
        },
        ["stop", port] => Step::Stop {
            port: port.parse().ok()?,
        },
        ["run"] => Step::Run {
            status: 0,
            script: block(rest)?,
        },
        ["run", "exit", status] => Step::Run {
            status: status.parse().ok()?,
            script: block(rest)?,
        },
        ["prints"] => Step::Prints(block(rest)?),
        _ => return None,
    })
}

/// The block of code at the start of `lines`, without the indentation that it has in a list.
fn block(lines: &[&str]) -> Option<String> {
    let mut lines = lines.iter().skip_while(|line| line.trim().is_empty());
    let (indentation, _) = lines.next()?.split_once(FENCE)?;
    let code = lines.take_while(|line| line.trim() != FENCE);
    Some(
        code.flat_map(|line| [line.strip_prefix(indentation).unwrap_or(line), "\n"])
            .collect(),
    )
}
