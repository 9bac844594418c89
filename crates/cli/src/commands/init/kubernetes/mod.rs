//! `idempotency init --kubernetes`: the chart's values, and a patch for the pods of Istio's proxies.

mod steps;
mod store;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use envoy_mesh::istio::{
    DestinationRule, PodSettings, Site, SiteKind, Unclear, UnreadableAnnotation,
};
use envoy_mesh::kubernetes::Index;
use envoy_templates::chart::{GatewayPatch, PodPatch, Values};
use envoy_templates::defaults::Size;
use envoy_templates::starter::{Caller, Memory, Preamble, RunSetting};
use envoy_yaml::{File, Node};
use idempotency_check::Code;
use serde_json::{Map, Value, json};

use self::store::Database;
use super::draft::Draft;
use super::recipe::Rules;
use super::{Args, envoy, load, missing_scope, parse};
use crate::config_file::NAME;
use crate::exit::{Exit, Failure};
use crate::output::Output;

const VALUES: &str = "values.yaml";
const CHART_NAME: &str = "envoy-idempotency";
const PATCH: &str = "pods.yaml";
/// It has the store's password and CA, and the request of `helm test`.
const SECRET: &str = "idempotency";
/// Where Istio puts the claims of a verified token.
const METADATA_KEY: &str = "payload";

pub fn run(args: &Args, resources: &Path, output: &Output) -> Result<Exit, Failure> {
    let registry = args.registry.as_deref().ok_or_else(|| {
        Failure::usage("--kubernetes needs --registry, to which you push the command's image, such as registry.example/team")
    })?;
    let database = Database::from_args(args)?;
    let allowed = accept_scope(args)?;
    envoy::check_mode(args)?;

    let file =
        File::read(resources).map_err(|error| Failure::usage(format!("--kubernetes: {error}")))?;
    let name = if resources == Path::new("-") {
        "standard input"
    } else {
        &file.name
    };
    if file.bytes.trim_ascii().is_empty() {
        return Err(Failure::usage(format!(
            "--kubernetes: {name} is empty, as after a `kubectl get` that has failed"
        )));
    }
    let manifest = file.manifest()?;
    let index = Index::new(&manifest);
    let site = Site::find(&index).map_err(|Unclear { cause, command }| {
        Failure::usage(format!(
            "nothing was written, because {name} doesn't show what to protect: {cause}\n  -> `{command}` prints what is \
             needed. Put a line --- between the outputs of two commands"
        ))
    })?;
    let pods = pod_settings(&site)?;

    let has_own_rule = site.kind != SiteKind::Gateway
        && lists_destination_rules(&file)
        && other_rules(&index, &site).is_empty();
    let mut settings = describe_site(&site, registry, args.rules.inline);
    settings.push(database.setting(args)?);
    if has_own_rule {
        let about = "The proxies close idle connections to these Services first. Remove this if a DestinationRule of yours \
                     applies to them,\nin any namespace, because Istio takes only one.";
        settings.push(RunSetting::new(
            "istio",
            json!({"closeIdleConnections": service_names(&site)}),
            about,
        ));
    }
    settings.push(RunSetting::new(
        "allowWarnings",
        json!(allowed),
        "The warnings that you have reviewed.",
    ));
    let filter = render_filter(args, &site, &database, output)?;

    let values_file = if args.file == Path::new(NAME) {
        PathBuf::from(VALUES)
    } else {
        args.file.clone()
    };
    let patch_file = values_file.with_file_name(PATCH);
    let values = Values { settings, filter }.to_string();
    let patch = render_patch(args, &site, &pods, registry);
    write_both([(&values_file, &values), (&patch_file, &patch)])?;

    output.warn_of(steps::warnings(
        &site,
        &pods,
        &other_rules(&index, &site),
        has_own_rule,
    ));
    if output.json {
        let file = values_file.display().to_string();
        let patch_file = patch_file.display().to_string();
        output.print_json(
            &json!({ "file": file, "yaml": values, "patch_file": patch_file, "patch": patch }),
        );
    } else {
        output.print(&steps::describe(
            args,
            &site,
            &database,
            [&values_file, &patch_file],
        ));
    }
    Ok(Exit::Ok)
}

/// The beginning of an image's name. A wrong one would reach the service's pods with the patch.
pub fn parse_registry(text: &str) -> Result<String, &'static str> {
    let registry = text.trim_end_matches('/');
    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c))
    };

    if !registry.split('/').all(is_part) {
        return Err("write a host and a path without https://, such as registry.example/team");
    }
    Ok(registry.to_owned())
}

/// Returns the chart's `allowWarnings`. Nothing in a mesh's resources shows who sets a header.
fn accept_scope(args: &Args) -> Result<Vec<String>, Failure> {
    let mut allowed = args.acceptance.allow.clone();
    let forgeable = Code::ScopeForgeable;

    match args.rules.scope.as_ref().ok_or_else(missing_scope)? {
        Caller::Header(name) if !allowed.iter().any(|code| code == forgeable.name()) => {
            return Err(Failure::findings(format!(
                "nothing was written, because a client that can send {name} can get another caller's responses \
                 [{forgeable}]\n  -> if your authentication overwrites that header in every request, pass --allow \
                 {forgeable}. Otherwise pass --scope jwt:sub"
            )));
        }
        Caller::Authorization | Caller::Cookie(_) | Caller::Shared => {
            allowed.push("scope".to_owned())
        }
        Caller::Header(_) | Caller::Jwt(_) | Caller::Claims { .. } => {}
    }
    Ok(allowed)
}

/// One patch must fit all workloads of the site.
fn pod_settings<'m>(site: &Site<'_, 'm>) -> Result<PodSettings<'m>, Failure> {
    let mut all = Vec::new();
    for workload in &site.workloads {
        let settings = workload.pod_settings().map_err(|UnreadableAnnotation(name)| {
            let title = workload.resource.title();
            Failure::usage(format!("nothing was written, because the annotation {name} of {title} is no mapping in YAML"))
        })?;
        all.push(settings);
    }

    all.dedup();
    all.pop().filter(|_| all.is_empty()).ok_or_else(|| {
        let titles = Vec::from_iter(site.workloads.iter().map(|workload| workload.resource.title()));
        Failure::usage(format!(
            "nothing was written, because {} need different patches\n  -> run this command for each in a folder of its \
             own, with `kubectl -n {} get service/NAME deployment/NAME -o yaml`. Apply each patch, and install one of the \
             values with all `serviceAccounts`",
            titles.join(" and "),
            site.namespace
        ))
    })
}

/// Whether the file has the output of `kubectl get destinationrules`, which is a list of nothing else.
fn lists_destination_rules(file: &File) -> bool {
    let documents = Node::parse_all(&file.lossy_text()).unwrap_or_default();

    documents.iter().any(|document| {
        let mut items = document.list("items").iter();
        document.text_field("kind") == Some("List")
            && items.all(|item| item.text_field("kind") == Some("DestinationRule"))
    })
}

/// Istio takes the traffic policy of only one rule, so one of the chart would displace these. The
/// rules of an installed release must stay in its values.
fn other_rules<'m>(index: &Index<'m>, site: &Site<'_, 'm>) -> Vec<DestinationRule<'m>> {
    let applies = |rule: &DestinationRule<'m>| {
        let mut services = site.services.iter();
        rule.label("app.kubernetes.io/name") != Some(CHART_NAME)
            && services.any(|service| rule.may_apply_to(service.name(), site.namespace))
    };
    index.all().filter(applies).collect()
}

fn service_names<'m>(site: &Site<'_, 'm>) -> Vec<&'m str> {
    site.services.iter().map(|service| service.name()).collect()
}

fn describe_site(site: &Site<'_, '_>, registry: &str, is_inline: bool) -> Vec<RunSetting> {
    let target = match site.kind {
        SiteKind::Sidecar => "istio-sidecar",
        SiteKind::Gateway => "istio-gateway",
        SiteKind::Waypoint => "istio-waypoint",
    };
    let mut settings = vec![("target", json!(target), "")];

    match &site.selector {
        Some(selector) => {
            let labels: Map<String, Value> = selector
                .iter()
                .map(|&(name, value)| (name.to_owned(), json!(value)))
                .collect();
            settings.push((
                "selector",
                labels.into(),
                "The labels and the service accounts of the proxies' pods.",
            ));
            settings.push(("serviceAccounts", json!(site.service_accounts()), ""));
        }
        None => settings.push(("gateway", json!(site.name), "")),
    }
    match site.kind {
        SiteKind::Sidecar => {}
        SiteKind::Gateway => {
            settings.push((
                "hosts",
                json!(site.hosts),
                "A request for another host runs unprotected.",
            ));
            if !is_inline {
                settings.push((
                    "routeTable",
                    json!(site.route_tables),
                    "Envoy's names for the routes of the ports that clients call.",
                ));
            }
        }
        SiteKind::Waypoint => settings.push(("services", json!(service_names(site)), "")),
    }

    settings.extend([
        (
            "detached",
            json!(!is_inline),
            "With true, a request runs to its end although its client has left.",
        ),
        ("registry", json!(registry), ""),
        (
            "module",
            json!({"url": "file:///module/idempotency.wasm"}),
            "The patch for the pods puts it there.",
        ),
        (
            "verify",
            json!({"secret": SECRET}),
            "The key `curl` of this Secret has the request of `helm test`.",
        ),
    ]);
    Vec::from_iter(
        settings
            .into_iter()
            .map(|(name, value, about)| RunSetting::new(name, value, about)),
    )
}

fn render_filter(
    args: &Args,
    site: &Site<'_, '_>,
    database: &Database,
    output: &Output,
) -> Result<String, Failure> {
    let mut options = args.rules.clone();
    if let Some(Caller::Jwt(claim)) = &options.scope {
        // Istio may verify the tokens of several issuers, whose subjects can be equal.
        let mut names = vec![claim.clone(), "iss".to_owned()];
        names.dedup();
        let metadata_key = METADATA_KEY.to_owned();
        options.scope = Some(Caller::Claims {
            names,
            metadata_key,
        });
    }

    // A sidecar leaves the Service together with its pod, so waiting saves no payment there.
    let waits_for_service = site.kind == SiteKind::Waypoint;
    let render = |preamble| {
        let draft = Draft {
            options: options.clone(),
            preamble,
            earlier_file: None,
        };
        draft.render(args, &Rules::named(&[])?, waits_for_service)
    };
    let preamble = Preamble {
        is_shadow: args.is_shadow(),
        namespace: args.namespace.name.clone(),
        ..Preamble::default()
    };

    // Only the chart completes the real settings, so the options are checked with the embedded store.
    let memory = Some(Memory::plain(Size::sustaining(
        1,
        envoy_templates::defaults::RECORD_TTL,
    )));
    let checked = render(Preamble {
        memory,
        ..preamble.clone()
    })?;
    let config = load(&parse(VALUES, &checked)?, output)?;
    output.warn_of(idempotency_check::rule_warnings(&config));

    render(Preamble {
        key_prefix: Some(format!("idem:{}.{}:", site.namespace, site.name)),
        quotas: database.quotas(args)?,
        ..preamble
    })
}

fn render_patch(
    args: &Args,
    site: &Site<'_, '_>,
    pods: &PodSettings<'_>,
    registry: &str,
) -> String {
    let timeouts = args.rules.timeouts();
    let timeouts = if args.rules.inline {
        timeouts
    } else {
        timeouts.with_late_answers()
    };

    let patch = PodPatch {
        image: format!(
            "{registry}/envoy-idempotency-command:{}",
            env!("CARGO_PKG_VERSION")
        ),
        time_limit: timeouts.execute_timeout(),
        proxy_config: pods.proxy_config.clone(),
        proxy_mounts: pods.proxy_mounts.clone(),
        grace_period: pods.grace_period,
        sleeping: (site.kind == SiteKind::Sidecar).then(|| pods.without_pre_stop.clone()),
    };
    if site.selector.is_some() {
        return patch.to_string();
    }
    let of_gateway = GatewayPatch {
        namespace: site.namespace,
        gateway: site.name,
        pods: patch,
    };
    of_gateway.to_string()
}

/// Writes both or neither, and replaces no file.
fn write_both(files: [(&Path, &str); 2]) -> Result<(), Failure> {
    let [(values, _), (patch, _)] = files;
    if values == Path::new("-") || values == patch {
        return Err(Failure::usage(format!(
            "--kubernetes writes the values and {PATCH}, so give the values a file of their own"
        )));
    }
    if let Some((path, _)) = files
        .iter()
        .find(|(path, _)| path.symlink_metadata().is_ok())
    {
        return Err(Failure::refused(format!(
            "nothing was written, because {} already exists. Edit that file, or run this command in another folder",
            path.display()
        )));
    }

    for (path, text) in files {
        let written =
            std::fs::File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    }
    Ok(())
}
