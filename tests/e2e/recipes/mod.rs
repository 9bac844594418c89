//! The recipes, as they are shipped or shown.

mod apis;
pub mod howto;
mod mcp;
mod openai;
mod webhooks;

use testkit::*;

struct RecipeProxy {
    envoy: Envoy,
    service: FakeService,
}

impl RecipeProxy {
    async fn start(file: &str, service: FakeService) -> Self {
        let bootstrap = shipped(file, &[("payments", &[service.addr()])]);
        let envoy = Envoy::shipped(bootstrap).start().await;
        Self { envoy, service }
    }
}
