//! Which store each subcommand means, for each flag, variable and file.
//!
//! `store_choice.txt` has the expected results. A test that fails prints the whole table as it is
//! now.
//!
//! Its rows are all combinations of options from flags, variables and the file. `store=file` is the
//! option `store` with an SQLite file, `redis=url` the option `redis` with a URL, and `-` is none.
//! A cell has a subcommand's exit code, and the store that its output shows.

use std::fmt::Write as _;

use testkit::Port;
use testkit::cli::{Cli, Ended};
use testkit::files::read;
use testkit::scratch::Scratch;

const PLACES: [&str; 3] = ["flag", "variable", "file"];
/// The indices of `PLACES`.
const FLAG: usize = 0;
const VARIABLE: usize = 1;
const FILE: usize = 2;
/// Each of these exits at once, since no store exists, and `run` can't create its state folder.
const SUBCOMMANDS: [&str; 6] = [
    "run --console",
    "list",
    "list --config idempotency.yaml",
    "validate --json",
    "explain --path /pay -H idempotency-key:0123456789abcdef",
    "envoy-snippet idempotency.yaml --module m.wasm",
];

/// Each place has a Redis and a file of its own, and none of them can be opened.
struct Stores([Port; 3]);

impl Stores {
    fn address(&self, place: usize, kind: &str) -> String {
        match kind {
            "file" => format!("missing/{}.db", PLACES[place]),
            _ => format!("redis://{}", self.0[place].addr()),
        }
    }

    /// The options of a row such as `store=file redis=url`, each with its address.
    fn options(&self, place: usize, row: &'static str) -> Vec<(&'static str, String)> {
        let pairs = row.split(' ').filter_map(|option| option.split_once('='));
        pairs
            .map(|(name, kind)| (name, self.address(place, kind)))
            .collect()
    }

    /// Returns the text of an `idempotency.yaml` whose section `run` has these options.
    fn configuration(&self, options: &'static str) -> String {
        let members: String = self
            .options(FILE, options)
            .iter()
            .map(|(name, url)| format!(", {name}: \"{url}\""))
            .collect();
        let rules = "rules: [{ name: pay, scope: shared }]";

        format!("run: {{ upstream: \"127.0.0.1:1\", listen: 0{members} }}\n{rules}\n")
    }

    /// Runs each subcommand in `scratch` with these flags and variables, and returns its cell.
    fn cells(
        &self,
        scratch: &Scratch,
        flags: &'static str,
        variables: &'static str,
    ) -> Vec<String> {
        let flag_arguments: Vec<_> = self
            .options(FLAG, flags)
            .iter()
            .map(|(name, url)| format!("--{name}={url}"))
            .collect();

        let mut cells = Vec::new();
        for subcommand in SUBCOMMANDS {
            // The flags of `envoy-snippet` are tested in `store_options.rs`.
            if subcommand.starts_with("envoy-snippet") && flags != "-" {
                continue;
            }

            let arguments: Vec<&str> = subcommand
                .split(' ')
                .chain(flag_arguments.iter().map(String::as_str))
                .collect();
            let ended = Cli::new(&arguments)
                .with(|command| {
                    command
                        .current_dir(scratch.path())
                        .env("XDG_STATE_HOME", scratch.path().join("idempotency.yaml"))
                        .env("ENVOY_PATH", testkit::envoy::binary());
                    for (name, url) in self.options(VARIABLE, variables) {
                        command.env(format!("IDEMPOTENCY_{}_URL", name.to_uppercase()), url);
                    }
                })
                .run();
            cells.push(self.meant(&ended));
        }
        cells
    }

    /// The exit code, and the store or the kind of store that the output shows.
    fn meant(&self, ended: &Ended) -> String {
        let lines = ended
            .out
            .lines()
            .chain(ended.err.lines())
            .filter(|line| !line.starts_with("warning:"));
        let said: String = lines.collect();

        // A sign is a text in the output, with the store that it shows. The first one that occurs
        // counts.
        let by_address = PLACES.iter().enumerate().flat_map(|(place, name)| {
            [
                (format!("{name}.db"), format!("{name}'s file")),
                (self.0[place].addr().to_string(), format!("{name}'s Redis")),
            ]
        });
        let by_kind = [
            ("idempotency.yaml/idempotency", "the state folder"),
            ("name a store each", "two flags"),
            ("cannot be used with", "two flags"),
            ("unset one", "ambiguous"),
            ("database key", "a database"),
            ("add --store-service", "a database"),
            ("Redis key", "a Redis"),
            ("redis-link", "a Redis"),
            ("\"sustained_keys_per_second\": null", "outside Envoy"),
            ("sustained_keys_per_second", "memory"),
            ("Envoy's memory", "memory"),
            ("shared_data", "memory"),
        ];

        let mut signs =
            by_address.chain(by_kind.map(|(sign, store)| (sign.to_owned(), store.to_owned())));
        let store = signs
            .find(|(sign, _)| said.contains(sign))
            .map_or("no store".to_owned(), |(_, store)| store);
        format!("{} {store}", ended.code)
    }
}

#[test]
fn each_flag_variable_and_file_mean_the_expected_store() {
    let stores = Stores([Port::new(), Port::new(), Port::new()]);
    let scratch = Scratch::new();

    // The file has at most one option. The flags and the variables may also have two that conflict.
    let one = ["-", "store=file", "store=url", "redis=url"];
    let up_to_two = [&one[..], &["store=file redis=url"]].concat();

    let mut table = format!("flags | variables | file | {}\n", SUBCOMMANDS.join(" | "));
    for in_file in one {
        scratch.put("idempotency.yaml", &stores.configuration(in_file));

        for &flags in &up_to_two {
            for &variables in &up_to_two {
                let cells = stores.cells(&scratch, flags, variables).join(" | ");
                writeln!(table, "{flags} | {variables} | {in_file} | {cells}").unwrap();
            }
        }
    }

    assert!(
        table == read("crates/cli/tests/configuration/store_choice.txt"),
        "\n{table}"
    );
}
