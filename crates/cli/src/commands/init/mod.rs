//! `idempotency init`: the short configuration with which `run` or `protect` starts, or that of
//! recipes, as a file to edit.

mod acceptance;
mod draft;
mod earlier_records;
mod ejection;
mod envoy;
mod kubernetes;
mod namespace;
mod output_file;
mod recipe;

use std::num::IntErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_templates::defaults::{RATE, RECORD_TTL, Size};
use envoy_templates::starter::{Memory, Preamble, RunSetting};
use envoy_yaml as manifest;
use idempotency::config::{Config, ConfigErrors, MissingKey};
use idempotency_protect::commands::init::StoreReport;
use idempotency_settings::{
    Client, ConfigFile, EnvoySection, Given, Handling, ProxyOptions, RunSection, Settings,
    StoreArgs, for_envoy, parse_duration,
};
use idempotency_sql_store::ServerKind;
use serde_json::json;

use self::acceptance::AcceptanceArgs;
use self::draft::Draft;
use self::namespace::NamespaceArgs;
use self::recipe::Rules;
use crate::config_file::NAME;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::rule_args::RuleArgs;

/// The limit of `shared_data.max_records`.
const MAX_RECORDS: u64 = 1 << 24;
/// The store has no note of an application that has not started yet, or that `run` doesn't start.
const OWN_NAMESPACE: &str = "If several applications share this store, give each its own `namespace` under `defaults`, and do \
                             so before the application's first request. Otherwise, one application can get the stored \
                             responses of another.";
const NO_QUOTAS: &str = "These settings have no size limit and no quotas for PostgreSQL. Monitor its disk, because a single \
                         caller who sends a flood of requests can fill it. To limit how much each caller can store, add a \
                         line such as `store_limit: 10GiB` to the section `envoy`.";
const NEEDS_KEYS: &str = "These settings are enforced from the start, so a payment without an Idempotency-Key header will get \
                          400. If you have live traffic, watch it first: add the line `mode: shadow` to `defaults`.";
const SHARED_RECORDS: &str = "These listeners share their records, so a request that uses a key again on another port gets 422. \
                              If they lead to different services, such as a sandbox and production, each needs its own keys. \
                              To separate them, add `{ property: [destination, port] }` to the list `scope` before the first \
                              request.";

/// Write the filter's settings into a new file, with comments that explain them.
///
/// To add the filter to your own Envoy, pass --envoy, --scope and --store. The store is
/// redis://HOST:PORT or postgres://…, or the word `embedded` for a trial. Next, run
/// `idempotency protect`.
///
/// To let `idempotency run` start an Envoy in front of your service, pass --upstream. The file then
/// also contains the options of `run`, so the other subcommands need no flags when you run them in
/// the file's folder. Unless you pass --store, the records are kept in records.db in that folder.
/// If `run` already has a file of its own for this upstream, they stay in that file.
///
/// For Istio, pass --kubernetes, --scope, --store and --registry. You get the values for the Helm
/// chart, and a patch for the pods.
///
/// With none of these three, you get a file for `run --config` or `envoy-snippet`.
///
/// Each POST and PATCH then needs an Idempotency-Key header, or it gets 400. A PUT or DELETE is
/// protected if it has one. If you have live traffic, begin with --mode shadow.
#[derive(Debug, clap::Args)]
#[command(
    mut_args = for_envoy,
    // The variable may have a password, and the file must have none.
    mut_args = |arg| arg.env(None),
    after_help = "Examples:\n  \
    idempotency init --upstream http://127.0.0.1:8080 --scope header:x-account-id --path /api/\n  \
    idempotency init --upstream http://127.0.0.1:8080 --recipe stripe --path /hooks/stripe\n  \
    idempotency init --envoy envoy.yaml --store redis://127.0.0.1:6379 --scope jwt:sub --path /payments\n  \
    idempotency init --scope header:x-account-id --rate 50"
)]
pub struct Args {
    /// The file to write, or - for standard output.
    #[arg(default_value = NAME)]
    file: PathBuf,
    /// The configuration file (bootstrap) of your own Envoy, to which `protect` will add the
    /// filter.
    #[arg(long, value_name = "FILE", display_order = 4, conflicts_with_all = options_of_run())]
    envoy: Option<PathBuf>,
    /// The name or port of the listener to protect. This needs --envoy. Repeat the option for
    /// several listeners [default: the HTTP listener, if there is only one].
    #[arg(long, value_name = "NAME", requires = "envoy", display_order = 5)]
    listener: Vec<String>,
    /// What `kubectl get -o yaml` prints for your Service and its Deployment, or - for standard
    /// input.
    ///
    /// For a waypoint, pass its Gateway, its Deployment and your Service. For Istio's gateway, pass
    /// its Gateway, Deployment and Service, and your route. Add the output of `kubectl get
    /// destinationrules -A -o yaml` after a line ---, so that the chart can set an idle timeout. The
    /// values go into values.yaml unless you name a file, and the patch into pods.yaml beside it.
    #[arg(
        long,
        value_name = "FILE",
        display_order = 5,
        conflicts_with_all = options_of_run(),
        conflicts_with_all = ["envoy", "recipe", "force"]
    )]
    kubernetes: Option<PathBuf>,
    /// The registry to which you push the command's image, such as registry.example/team. This
    /// needs --kubernetes.
    #[arg(
        long,
        value_name = "HOST/PATH",
        value_parser = kubernetes::parse_registry,
        requires = "kubernetes",
        display_order = 5
    )]
    registry: Option<String>,
    #[command(flatten)]
    rules: RuleArgs,
    /// Whether the filter protects requests, or only counts what it would do [default: enforce].
    ///
    /// With --envoy, you must pass this option unless you pass --path or --recipe.
    #[arg(long, value_enum, display_order = 3)]
    mode: Option<Mode>,
    /// Write a ready-made rule for this webhook sender or API. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = recipe::parser(), display_order = 4)]
    recipe: Vec<String>,
    /// Replace the file if it exists. --kubernetes never replaces a file.
    #[arg(long, display_order = 100)]
    force: bool,
    #[command(flatten)]
    acceptance: AcceptanceArgs,
    /// How long a response is stored for retries [default: 24h, or the recipe's value].
    ///
    /// A failed request stays blocked for at least as long, which means that its retries get 424.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, help_heading = "Records")]
    record_ttl: Option<Duration>,
    /// How many new keys per second the store must have room for [default: 10].
    ///
    /// `init` uses this number to size the embedded store, which keeps the records in Envoy's
    /// memory. With --envoy, it also sizes the quotas for Redis or the size limit for PostgreSQL.
    /// Without this option, PostgreSQL gets no limit, and a recipe that keeps its records for more
    /// than a day gets a rate below 10.
    #[arg(long, value_name = "N", value_parser = parse_rate, help_heading = "Records", conflicts_with = "upstream")]
    rate: Option<u32>,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    proxy: ProxyOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// A retry gets the stored response, and a payment without a key gets 400.
    Enforce,
    /// Neither clients nor your service notice the filter, so a retry still runs again.
    Shadow,
}

fn parse_rate(text: &str) -> Result<u32, &'static str> {
    match text.parse::<u32>() {
        Ok(rate) if rate >= 1 => Ok(rate),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Err(
            "no store sustains this rate. Pass the number of new keys per second that you expect, such as 50",
        ),
        Ok(_) | Err(_) => Err("expected a whole number of at least 1, such as 50"),
    }
}

/// The options that describe the proxy of `run`, and so don't fit a user's own Envoy.
fn options_of_run() -> Vec<clap::Id> {
    let command = <ProxyOptions as clap::Args>::augment_args(clap::Command::new("run"));
    command
        .get_arguments()
        .map(|option| option.get_id().clone())
        .collect()
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if args.envoy.is_none() && args.kubernetes.is_none() {
        args.check_without_envoy()?;
    }
    args.rules
        .handling
        .check()
        .map_err(|error| error.on_command_line())?;
    if let Some(resources) = &args.kubernetes {
        return kubernetes::run(args, resources, output);
    }

    let mut rules = Rules::named(&args.recipe)?;
    if args.rules.scope.is_none() && rules.needs_caller() {
        return Err(missing_scope());
    }
    let mut draft = if let Some(bootstrap) = &args.envoy {
        envoy::draft(args, bootstrap, &mut rules, output)?
    } else if args.recipe.is_empty() {
        draft_starter(args)?
    } else {
        draft_recipes(args, &mut rules)?
    };

    let name = args.file.display().to_string();
    if let Some(bootstrap) = &args.envoy {
        // Only loaded rules can tell which routes they cover.
        let drafted = parse(&name, &draft.render(args, &rules, true)?)?;
        draft.preamble.routing_headers =
            envoy::check_routes(args, bootstrap, &load(&drafted, output)?)?;
    }

    let mut yaml = draft.render(args, &rules, true)?;
    let file = parse(&name, &yaml)?;
    let config = load(&file, output)?;
    let report = StoreReport::ask(&file, &config);
    let upstream = args.proxy.upstream.as_deref();
    args.namespace
        .check(report.shared_store.map_err(Failure::from), upstream, output)?;
    acceptance::check(&file, &config, report.risks?)?;
    output.warn_of(idempotency_check::rule_warnings(&config));

    if ejection::is_wait_harmful(args, &config, output)? {
        rules.remove_wait_for_service();
        yaml = draft.render(args, &rules, false)?;
    }

    let text = if name == "-" {
        yaml.clone()
    } else {
        output_file::write(args, &yaml)?;
        next_steps(args, &draft, &rules, &config, &name)
    };

    if args.proxy.settle.is_some() {
        for gap in idempotency_settle::gaps(&config) {
            output.warn(&format!("--settle: {gap}. `settle` needs the labels key and caller, and --labels method,path,key,caller adds them. Don't add the label caller if the caller is identified by a secret such as an API key. See docs/operate/resolve.md#labels"));
        }
    }
    output.warn_of(StoreArgs::unread_variables("init"));

    if output.json {
        let rate = config
            .sustained_keys_per_100_seconds()
            .map(|keys| keys as f64 / 100.0);
        output
            .print_json(&json!({ "file": name, "yaml": yaml, "sustained_keys_per_second": rate }));
    } else {
        output.print(&text);
    }
    Ok(Exit::Ok)
}

/// What to tell the user after the file `name` was written.
fn next_steps(args: &Args, draft: &Draft, rules: &Rules, config: &Config, name: &str) -> String {
    let mut lines = vec![format!("wrote {name}")];
    lines.extend(draft.earlier_file.as_deref().map(earlier_records::describe));
    if rules.has_webhooks() && args.is_in_memory() {
        lines.push(recipe::NEEDS_STORE.to_owned());
    }
    lines.extend(
        args.rules
            .path
            .iter()
            .filter_map(|path| describe_prefix(path)),
    );
    if args.is_shadow() {
        lines.push(describe_shadow_mode(args));
    } else if refuses_payments_without_key(config, rules) {
        lines.push(NEEDS_KEYS.to_owned());
    }
    if args.has_unlimited_database() {
        lines.push(NO_QUOTAS.to_owned());
    }
    if args.listener.len() > 1 {
        lines.push(SHARED_RECORDS.to_owned());
    }
    if args.may_share_store() && args.namespace.name.is_none() {
        lines.push(OWN_NAMESPACE.to_owned());
    }
    lines.push(format!("next: {}\n", args.next_command(name)));
    lines.join("\n")
}

/// `shadow` finds only the user's own Envoy without a URL.
fn describe_shadow_mode(args: &Args) -> String {
    let check = match (&args.envoy, &args.proxy.admin_listen) {
        (Some(_), _) => "Once `idempotency shadow`".to_owned(),
        (None, Some(address)) => format!("Once `idempotency shadow http://{address}/metrics`"),
        (None, None) => "Pass `--admin-listen 127.0.0.1:9090` to `run`. Once `idempotency shadow \
                         http://127.0.0.1:9090/metrics`"
            .to_owned(),
    };

    format!(
        "In shadow mode, the filter protects nothing, so a retry still runs again. {check} passes, change `mode` to \
         `enforce`."
    )
}

/// A webhook's sender always gives its key.
fn refuses_payments_without_key(config: &Config, rules: &Rules) -> bool {
    let mut enforced = config.enforced_rules();
    !rules.has_only_webhooks() && enforced.any(|rule| rule.missing_key == MissingKey::Reject)
}

fn missing_scope() -> Failure {
    Failure::usage(
        "`init` needs --scope, which tells the filter how to recognize the caller. Pass jwt:CLAIM, header:NAME, \
         cookie:NAME, authorization or shared. Clients must not be able to forge that value, or they can get another \
         caller's responses. See docs/deploy/prepare.md#tell-callers-apart",
    )
}

/// Says what `--path` covers, if that is more than the paths below it.
fn describe_prefix(path: &str) -> Option<String> {
    envoy_templates::path_option::ends_in_text(path).then(|| {
        format!(
            "--path covers every path that begins with {path}, so also one such as {path}-webhook."
        )
    })
}

/// Drafts the starter configuration, which is used without `--recipe`.
fn draft_starter(args: &Args) -> Result<Draft, Failure> {
    args.rules.scope.as_ref().ok_or_else(missing_scope)?;
    let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);
    let memory = Memory::plain(Size::sustaining(args.rate.unwrap_or(RATE), record_ttl));

    args.draft(memory, args.rules.inline)
}

/// Applies the options to the recipes' rules, and drafts their configuration.
fn draft_recipes(args: &Args, rules: &mut Rules) -> Result<Draft, Failure> {
    if let Some(record_ttl) = args.record_ttl {
        rules.set_record_ttl(record_ttl)?;
    }
    rules.apply(&args.rules, args.proxy.upstream.is_some())?;

    args.draft(rules.embedded_store(args.rate), !rules.has_detached())
}

fn invalid(why: impl std::fmt::Display) -> Failure {
    Failure::usage(format!(
        "nothing was written, because these options result in invalid settings: {why}"
    ))
}

/// `ConfigFile::parse` would report the errors of `envoy` at lines of a file that is never written.
fn parse(name: &str, yaml: &str) -> Result<ConfigFile, Failure> {
    let file = manifest::File {
        name: name.to_owned(),
        bytes: yaml.into(),
    };
    let plugin = file.plugin(None)?;
    let envoy =
        EnvoySection::read(&plugin, name).map_err(|errors| invalid(ConfigErrors(errors)))?;
    let run =
        RunSection::read(&plugin, name).map_err(|errors| file.describe_errors(&plugin, &errors))?;

    Ok(ConfigFile {
        file,
        plugin,
        run,
        envoy,
    })
}

/// Loads the new file as `run` or `protect` would. The files that it names need not exist yet.
fn load(file: &ConfigFile, output: &Output) -> Result<Config, Failure> {
    if let Some(section) = &file.envoy {
        return section
            .load(&file.plugin)
            .map(|completed| completed.config)
            .map_err(|errors| invalid(ConfigErrors(errors)));
    }

    let settings = Settings::resolve(&Given::default(), file.run.as_ref(), Client::Envoy)?;
    output.warn_of(&settings.warnings);

    if file.run.is_none() {
        return settings
            .load(file)
            .map(|loaded| loaded.config)
            .map_err(|error| invalid(error.0));
    }
    settings.proxy().map_err(|error| error.on_command_line())?;
    settings
        .check_for_run(&file.plugin)
        .map(|completed| completed.config)
        .map_err(|errors| invalid(ConfigErrors(errors)))
}

impl Args {
    /// Fails for options that only a user's own Envoy can serve.
    fn check_without_envoy(&self) -> Result<(), Failure> {
        if self.rate.is_some() && self.store.is_named() {
            return Err(Failure::usage(
                "--rate cannot be used with --store or --redis, unless you also pass --envoy. Leave out --rate",
            ));
        }
        self.rules.check_scope(self.proxy.jwks.is_some())
    }

    /// Whether the file gets the field `run`, which names the store.
    fn has_run(&self) -> bool {
        self.proxy != ProxyOptions::default() || self.store != StoreArgs::default()
    }

    /// Whether a file without the field `envoy` gets the embedded store.
    fn is_in_memory(&self) -> bool {
        !self.has_run() || self.store.is_embedded()
    }

    fn is_shadow(&self) -> bool {
        self.mode == Some(Mode::Shadow)
    }

    /// Whether a user's own Envoy gets an SQL server without a limit.
    fn has_unlimited_database(&self) -> bool {
        let options = &self.store.options;
        let server = options.store.as_deref().and_then(ServerKind::from_url);
        let has_limit = self.rate.is_some() || options.store_limit.is_some();

        self.envoy.is_some() && server.is_some() && !has_limit
    }

    /// Whether the store is a server, which other applications may use too, and not a file.
    fn may_share_store(&self) -> bool {
        let options = &self.store.options;
        !options.redis.is_empty()
            || options
                .store
                .as_ref()
                .is_some_and(|store| store.contains("://"))
    }

    /// Drafts a file with the field `run`, or else with the embedded store, whose size is
    /// checked. `is_inline` says that no rule has a time limit of its own.
    fn draft(&self, memory: Memory, is_inline: bool) -> Result<Draft, Failure> {
        if memory.size.max_records > MAX_RECORDS && self.is_in_memory() {
            let remedy = if self.recipe.is_empty() {
                "Lower --rate or shorten --record-ttl"
            } else {
                "Lower --rate"
            };
            return Err(Failure::usage(format!(
                "--rate: this rate needs room for {} records, but the embedded store can hold only \
                 {MAX_RECORDS}. {remedy}. Alternatively, leave out --rate and use `idempotency run --store records.db`",
                memory.size.max_records
            )));
        }

        let earlier_file = earlier_records::find(self)?;
        let preamble = Preamble {
            run: self.run_settings(is_inline, earlier_file.as_deref())?,
            has_records_of_flags: earlier_file.is_some(),
            memory: self.is_in_memory().then_some(memory),
            is_shadow: self.is_shadow(),
            namespace: self.namespace.name.clone(),
            ..Preamble::default()
        };
        Ok(Draft {
            options: self.rules.clone(),
            preamble,
            earlier_file,
        })
    }

    /// Turns the options into the settings under `run`. `earlier_file` becomes the store.
    fn run_settings(
        &self,
        is_inline: bool,
        earlier_file: Option<&Path>,
    ) -> Result<Vec<RunSetting>, Failure> {
        if !self.has_run() {
            return Ok(Vec::new());
        }

        // Detached rules have their own time limits. Only inline rules need `run.timeout`.
        let timeout = if is_inline {
            self.rules.handling.timeout
        } else {
            None
        };
        let handling = Handling {
            timeout,
            ..Handling::default()
        };
        let mut given = Given {
            proxy: self.proxy.clone(),
            store: self.store.clone(),
            handling,
        };
        if let Some(file) = earlier_file {
            given.store.options.store = Some(file.to_string_lossy().into_owned());
        }
        Ok(given.write(|path| self.path_for_file(path))?)
    }

    /// Spells a path of the command line for the file, whose paths are relative to its own folder.
    /// It stays relative, so that each checkout reads its own files.
    fn path_for_file(&self, path: &Path) -> PathBuf {
        let folder = self.file.parent().unwrap_or("".as_ref());
        if path.is_absolute() || ["", "."].map(Path::new).contains(&folder) {
            return path.to_owned();
        }

        let absolute = std::path::absolute(path).unwrap_or(path.to_owned());
        // The folder may be a link, whose `..` is not the folder that holds the link.
        let Ok(real_folder) = folder.canonicalize() else {
            return absolute;
        };
        // A file such as /etc/idempotency.yaml doesn't move with the current folder.
        let is_below_here = std::env::current_dir().is_ok_and(|here| real_folder.starts_with(here));
        if folder.is_absolute() && !is_below_here {
            return absolute;
        }

        pathdiff::diff_paths(&absolute, real_folder).unwrap_or(absolute)
    }

    fn next_command(&self, name: &str) -> String {
        let quoted = shlex::try_quote(name).unwrap_or(name.into());
        match &self.proxy.upstream {
            None if self.envoy.is_some() && name == NAME => "idempotency protect".to_owned(),
            None if self.envoy.is_some() => format!("idempotency protect {quoted}"),
            Some(_) if name == NAME => "idempotency run".to_owned(),
            Some(_) => format!("idempotency run --config {quoted}"),
            None => format!(
                "idempotency run --upstream http://127.0.0.1:8080 --store records.db --config {quoted}"
            ),
        }
    }
}
