//! Lists the subcommands by task in `-h` and `--help`. clap has no groups of subcommands, so the
//! list is part of the help template.

use clap::Command;

/// The most columns that the help uses, even in a wider terminal.
pub const MAX_WIDTH: usize = 100;

const FIRST_STEPS: &str = "\
To put a new Envoy with the filter in front of your service:
  idempotency init --upstream http://127.0.0.1:8080 --scope header:x-account-id
  idempotency run

To add the filter to your own Envoy, in shadow mode at first:
  idempotency init --envoy envoy.yaml --store redis://127.0.0.1:6379 --scope header:x-account-id
  idempotency protect";

/// The title and the subcommands of each group, in the order of the help.
const GROUPS: [(&str, &[&str]); 4] = [
    (
        "Protect a service",
        &["init", "protect", "run", "shadow", "verify"],
    ),
    (
        "Unblock a payment",
        &["console", "list", "inspect", "resolve", "forget", "settle"],
    ),
    ("Operate", &["drain", "serve-store"]),
    ("Check a configuration", &["validate", "explain"]),
];

/// The title of the last group. It has every visible subcommand that is not in [`GROUPS`].
const OTHER: &str = "Other";

/// Gives the program a help that begins with the first steps, and lists the subcommands by task.
pub fn group_subcommands(program: Command) -> Command {
    let style = *program.get_styles().get_header();
    let heading = |title: &str| format!("{style}{title}:{style:#}\n");

    let mut template = format!("{{about}}\n\n{FIRST_STEPS}\n\n{{usage-heading}} {{usage}}\n\n");
    for (title, subcommands) in groups(&program) {
        template.push_str(&heading(title));
        template.push_str(&render_list(&subcommands, title == OTHER));
        template.push('\n');
    }
    // `{all-args}` would list the subcommands a second time.
    template.push_str(&heading("Options"));
    template.push_str("{options}{after-help}");

    program.help_template(template)
}

/// The title and the visible subcommands of each group that has any.
fn groups(program: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut remaining: Vec<&Command> = program
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
        .collect();

    let mut groups = Vec::new();
    for (title, names) in GROUPS {
        let mut members = Vec::new();
        for name in names {
            let position = remaining.iter().position(|other| other.get_name() == *name);
            members.extend(position.map(|index| remaining.remove(index)));
        }
        groups.push((title, members));
    }
    groups.push((OTHER, remaining));

    groups.retain(|(_, members)| !members.is_empty());
    groups
}

/// Lets clap align, wrap and colour the names and descriptions. With `lists_help`, clap also adds
/// its own subcommand `help`.
fn render_list(subcommands: &[&Command], lists_help: bool) -> String {
    let entries = subcommands.iter().map(|subcommand| {
        let about = subcommand.get_about().cloned().unwrap_or_default();
        Command::new(subcommand.get_name().to_owned()).about(about)
    });

    let list = Command::new("group")
        .subcommands(entries)
        .disable_help_subcommand(!lists_help)
        .max_term_width(MAX_WIDTH)
        .help_template("{subcommands}")
        .render_help();
    list.ansi().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program() -> Command {
        group_subcommands(Command::new("idempotency").subcommands([
            Command::new("brand-new").about("Has no group"),
            Command::new("run").about("Runs"),
            Command::new("init").about("Writes"),
            Command::new("internal").hide(true),
        ]))
    }

    #[test]
    fn a_visible_subcommand_without_a_group_is_listed_under_other() {
        let help = program().render_help().to_string();
        let words = help.split_whitespace().collect::<Vec<_>>().join(" ");

        let list = "Protect a service: init Writes run Runs Other: brand-new Has no group help ";
        assert!(words.contains(list), "{help}");
        assert!(!help.contains("internal"), "{help}");
    }

    #[test]
    fn titles_and_names_have_the_colours_of_clap() {
        let mut program = program();
        let help = program.render_help().ansi().to_string();

        let styles = program.get_styles();
        let (header, literal) = (styles.get_header(), styles.get_literal());
        let group = format!("{header}Other:{header:#}\n  {literal}brand-new{literal:#}");
        assert!(help.contains(&group), "{help:?}");
    }
}
