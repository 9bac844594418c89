//! The values that docs/reference/chart.md shows must work as they are.

use serde_json::json;
use testkit::files::{project, read};
use testkit::merge::parse_yaml;
use testkit::mesh::Role;

use super::helm::{CHART, TARGETS, example, output, render, resources, tool};
use super::routes::server_with_cluster;
use super::values::validated;
use crate::gitops::{Repository, pipeline_step};
use crate::targets::assert_valid;

#[test]
fn the_values_for_a_web_application_work_on_each_target() {
    for target in TARGETS {
        let filter = validated(&resources(target, &values_in_manual("A web application"))).unwrap();
        assert_eq!(
            filter["defaults"]["scope"],
            json!([{"cookie": "sessionid"}]),
            "{target}"
        );
    }
}

#[test]
fn the_values_for_webhooks_give_the_recipe_with_a_takeover() {
    let arguments = [
        "init",
        "--recipe",
        "stripe",
        "--inline",
        "--path",
        "/hooks/stripe",
        "-",
    ];
    let file = output(testkit::cli::command(&[]).args(arguments), "").unwrap();
    let recipe = parse_yaml(&file)["rules"][0].take();
    assert_eq!(recipe["on_abandoned"], "takeover");

    // The manual's rule is the one that `init` writes, and the other rules still take nothing over.
    let filter = validated(&resources("envoy-gateway", &values_in_manual("Webhooks"))).unwrap();
    assert_eq!(filter["rules"][0], recipe);
    assert_eq!(filter["defaults"]["on_abandoned"], "retain");
}

#[test]
fn the_values_pass_the_guides_check_with_their_allowed_warnings() {
    for heading in ["A web application", "Webhooks"] {
        let values = parse_yaml(&values_in_manual(heading));
        let allowed = values["allowWarnings"].as_array().unwrap().iter();
        let flags: Vec<_> = allowed
            .flat_map(|code| ["--allow", code.as_str().unwrap()])
            .collect();
        for role in [Role::Gateway, Role::EnvoyGateway] {
            assert_valid(role, &values, &flags);
        }
    }
}

#[test]
fn the_gitops_pipeline_passes_without_the_filter_unless_that_was_lost() {
    for target in TARGETS {
        // A release that is disabled on purpose passes.
        let said = validate(&render(target, r#"{"enabled": false}"#).unwrap()).unwrap();
        assert!(said.contains("nothing is protected yet"), "{said}");

        // An enabled release fails if the resources with the filter are missing.
        let enabled = render(target, "{}").unwrap();
        let mut documents: Vec<_> = enabled.split("\n---\n").collect();
        // The first two kinds hold the filter. The pipeline's `--no-hooks` leaves out the Job.
        for kind in ["WasmPlugin", "EnvoyExtensionPolicy", "Job"] {
            documents.retain(|text| !text.contains(&format!("\nkind: {kind}\n")));
        }
        validate(&documents.join("\n---\n")).unwrap_err();
    }
}

#[test]
fn the_dry_run_of_the_gitops_pipeline_accepts_resources_that_kubectl_has_applied() {
    let server = server_with_cluster();
    let repository = Repository::new("istio-gateway", &json!({}));
    let run = |script: &str| output(&mut server.connected(repository.shell(script)), "");
    let pipeline = pipeline_step("compare") + &pipeline_step("dry-run");

    run(&pipeline).unwrap();
    server
        .kubectl(&["apply", "-f", "-"], &repository.rendered())
        .unwrap();

    run(&pipeline).unwrap();
    run(&pipeline.replace("--take-ownership", "")).unwrap_err();
}

/// The check that a pipeline runs on the rendered chart before it applies that.
fn validate(chart: &str) -> Result<String, String> {
    output(
        testkit::cli::command(&[]).args(["validate", "--strict", "-"]),
        chart,
    )
}

/// The two blocks of YAML under this heading. The second belongs below `filter:`, or by its
/// indentation below `defaults:` of that.
fn values_in_manual(heading: &str) -> String {
    let page = read("docs/reference/chart.md");
    let (_, section) = page.split_once(&format!("### {heading}\n")).unwrap();
    let blocks = yaml_blocks(section);

    let parents = if blocks[1].starts_with("    ") {
        "filter:\n  defaults:\n"
    } else {
        "filter:\n"
    };
    [blocks[0], parents, blocks[1]].concat()
}

fn yaml_blocks(text: &str) -> Vec<&str> {
    let starts = text.split("```yaml\n").skip(1);
    starts
        .map(|rest| rest.split_once("```").unwrap().0)
        .collect()
}

/// Helm takes the last of two equal keys without a warning.
#[test]
fn no_block_that_is_appended_to_the_guides_values_drops_their_key_prefix() {
    let mut rendered_blocks = 0;
    let values = read(format!("{CHART}/examples/payments-envoy-gateway.yaml"));
    let key_prefix = parse_yaml(&values)["filter"]["store"]["redis"]["key_prefix"].take();

    for page in [
        "docs/reference/chart.md",
        "docs/deploy/envoy-gateway.md",
        "docs/deploy/kubernetes.md",
    ] {
        for block in yaml_blocks(&read(page)) {
            let values = if block.contains("\nistio:") {
                read(example("istio-gateway"))
                    + &format!(
                        "filter: {{ store: {{ redis: {{ key_prefix: {key_prefix} }} }} }}\nrouteTable: http.80\ndetached: true\n"
                    )
            } else {
                values.clone()
            };
            let mut helm = tool("helm");
            helm.args(["template", "idempotency", "--values", "-"])
                .arg(project(CHART));

            match output(&mut helm, &format!("{values}{block}")) {
                Ok(chart) => {
                    assert!(
                        chart.contains(key_prefix.as_str().unwrap()),
                        "{page}:\n{block}"
                    );
                    rendered_blocks += 1;
                }
                Err(error) => assert!(block.starts_with(' '), "{page}:\n{block}{error}"),
            }
        }
    }

    assert!(rendered_blocks >= 5, "{rendered_blocks}");
}
