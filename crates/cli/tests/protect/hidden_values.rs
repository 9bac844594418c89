//! Envoy's dump hides secrets, and has values where the file has variables. `protect` takes neither
//! for a change, as long as the last output shows that the value is unchanged.

use std::fs;

use testkit::cli::Ended;
use testkit::{
    Envoy, FakeService, Port, Protocol, Redis, Request, Response, ask, assert_replayed, exit,
    new_payment,
};

use super::Folder;

const FILTERS: &str = "          http_filters:\n";
const API_KEYS: &str = r#"          http_filters:
          - name: api_keys
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuth
              credentials: [{ key: secret-of-alice, client: alice }]
              key_sources: [{ header: x-api-key }]
              forwarding: { header: x-client }
"#;
const SETS_CLIENT: &str = r#"          http_filters:
          - name: client
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                request_mutations:
                - append: { header: { key: x-client, value: "shop-${STAGE}" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
"#;

struct Deployment {
    folder: Folder,
    service: FakeService,
    envoy: Envoy,
    payment: Request,
    response: Response,
    _redis: Redis,
    _admin: Port,
}

impl Deployment {
    /// Envoy gets the output with its variable filled in, and runs one payment.
    async fn start(filters: &str, scope: &str) -> Self {
        let (redis, admin) = (Redis::start().await, Port::new());
        let folder = Folder::new(&[
            &format!("store: redis://{}", redis.addr()),
            &format!("admin: {}", admin.addr()),
        ]);
        folder.edit("envoy.yaml", FILTERS, filters);
        folder.edit("idempotency.yaml", "shared", scope);
        folder.run("protect").expect(0, "this is a first run");

        let output = folder.text("protected.yaml");
        let filled_in = output.replace("${STAGE}", "production");
        folder.0.put("protected.yaml", &filled_in);
        let service = FakeService::start().await;
        let envoy = folder.start_envoy_at(&admin, &service).await;
        folder.0.put("protected.yaml", &output);

        let payment = new_payment("/payments").1;
        let payment = payment.header("x-api-key", "secret-of-alice");
        let response = ask(&envoy, Protocol::Http1, &payment).await;
        assert!(response.ran(), "{response:?}");
        envoy.settled().await;

        Self {
            folder,
            service,
            envoy,
            payment,
            response,
            _redis: redis,
            _admin: admin,
        }
    }

    fn protect(&self) -> Ended {
        self.folder.run("protect")
    }

    async fn assert_unchanged_files_get_no_finding(&self) {
        let ended = self.protect().expect(0, "wrote protected.yaml");
        for sign in ["[changed-", "[uncertain-change]"] {
            assert!(!ended.err.contains(sign), "{ended:#?}");
        }

        let Self { envoy, service, .. } = self;
        assert_replayed(
            envoy,
            service,
            Protocol::Http1,
            &self.payment,
            &self.response,
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redacted_credentials_are_refused_only_if_they_may_have_changed() {
    let deployment = Deployment::start(API_KEYS, "[{ header: x-client }]").await;
    let folder = &deployment.folder;
    deployment.assert_unchanged_files_get_no_finding().await;

    fs::remove_file(folder.0.path().join("protected.yaml")).unwrap();
    deployment
        .protect()
        .expect(exit::FINDINGS, "[uncertain-change]");

    folder.edit("envoy.yaml", "client: alice", "client: bob");
    deployment
        .protect()
        .expect(exit::FINDINGS, "[uncertain-change]");
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_that_were_filled_in_are_no_change_and_hide_none() {
    let scope = "[{ header: x-client }, { constant: 'eu-${STAGE}' }]";
    let deployment = Deployment::start(SETS_CLIENT, scope).await;
    let folder = &deployment.folder;
    deployment.assert_unchanged_files_get_no_finding().await;

    // The last output has this change too, but was never deployed. Its variable could stand for all
    // of `eu-production`.
    folder.edit("idempotency.yaml", "eu-", "");
    let accepted = folder.run("protect --offline --allow changed-scope");
    accepted.expect(0, "wrote protected.yaml");
    deployment
        .protect()
        .expect(exit::FINDINGS, "compared with the Envoy that runs at");
}
