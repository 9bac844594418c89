//! Which store each subcommand means, for each flag, variable and file.
//!
//! `store_choice.txt` has the results of 0.4.0. A test that fails prints the whole table as it is now.
//!
//! Its rows are all combinations of options in three *places*: flags, variables and the file.
//! `store=file` is the option `store` with an SQLite file, `redis=url` the option `redis` with a
//! URL, and `-` is none. A cell has a subcommand's exit code, and the store that its output shows.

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
/// Each ends by itself, since no store exists. The console needs a store, so `run` also ends without one.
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
fn each_flag_variable_and_file_mean_the_store_that_they_meant_in_0_4_0() {
    let stores = Stores([Port::new(), Port::new(), Port::new()]);
    let scratch = Scratch::new();

    // The file has at most one option. The flags and the variables may also have two that conflict.
    let one = ["-", "store=file", "store=url", "redis=url"];
    let up_to_two = [&one[..], &["store=file redis=url"]].concat();

    let mut table = format!("flags | variables | file | {}\n", SUBCOMMANDS.join(" | "));
    for in_file in one {
        let members: String = stores
            .options(FILE, in_file)
            .iter()
            .map(|(name, url)| format!(", {name}: \"{url}\""))
            .collect();
        let rules = "rules: [{ name: pay, scope: shared }]";
        scratch.put(
            "idempotency.yaml",
            &format!("run: {{ upstream: \"127.0.0.1:1\", listen: 0{members} }}\n{rules}\n"),
        );

        for (flags, variables) in up_to_two
            .iter()
            .flat_map(|flags| up_to_two.iter().map(move |variables| (flags, variables)))
        {
            write!(table, "{flags} | {variables} | {in_file}").unwrap();
            for subcommand in SUBCOMMANDS {
                // `store_options.rs` has what the snippet makes of its `--redis`.
                if subcommand.starts_with("envoy-snippet") && *flags != "-" {
                    continue;
                }

                let flags: Vec<_> = stores
                    .options(FLAG, flags)
                    .iter()
                    .map(|(name, url)| format!("--{name}={url}"))
                    .collect();
                let arguments: Vec<&str> = subcommand
                    .split(' ')
                    .chain(flags.iter().map(String::as_str))
                    .collect();

                let ended = Cli::new(&arguments)
                    .with(|command| {
                        command
                            .current_dir(scratch.path())
                            .env("ENVOY_PATH", testkit::envoy::binary());
                        for (name, url) in stores.options(VARIABLE, variables) {
                            command.env(format!("IDEMPOTENCY_{}_URL", name.to_uppercase()), url);
                        }
                    })
                    .run();
                write!(table, " | {}", stores.meant(&ended)).unwrap();
            }
            table.push('\n');
        }
    }

    assert!(
        table == read("crates/cli/tests/configuration/store_choice.txt"),
        "\n{table}"
    );
}
