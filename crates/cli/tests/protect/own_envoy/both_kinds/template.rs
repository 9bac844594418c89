//! `run` refuses a template that nothing has filled in.

use testkit::Redis;

use super::{KINDS, Kind, switch_to_generated_envoy};
use crate::protect::own_envoy::{Shop, stop};

const SETTINGS: &str = "idempotency.yaml";

#[tokio::test(flavor = "multi_thread")]
async fn a_variable_that_nothing_has_filled_in_is_refused_until_a_comment_accepts_it() {
    for kind in KINDS {
        let redis = Redis::start().await;
        let shop = Shop::on_redis(&redis.blocking().url()).await;
        let folder = &shop.folder;
        match kind {
            Kind::OwnEnvoy => {
                shop.add_route_for_api_key();
                shop.protect();
            }
            Kind::Flags => {
                let rule = "rules:\n- { name: own, match: { path: { prefix: '/${API_KEY}' } }, scope: shared }";
                folder.edit(SETTINGS, "rules:", rule);
                switch_to_generated_envoy(&shop, &redis.blocking().url());
            }
        }
        folder.edit(SETTINGS, "rules:", "# Only a ${COMMENT}.\nrules:");

        let message = "nothing has filled in the variable ${API_KEY}";
        shop.assert_refused(shop.command(&[]), message).await;
        assert!(!folder.text("run.log").contains("COMMENT"));

        let accepted = "# validate --allow unfilled-variable@API_KEY\nrules:";
        folder.edit(SETTINGS, "rules:", accepted);
        let run = kind.ready(shop.spawn(shop.command(&[]))).await;
        let first = shop.pay("order-1").await;
        assert!(shop.pay("order-1").await.replays(&first), "{kind:?}");
        assert_eq!(shop.service.executions_of("order-1"), 1);
        stop(run).await;
    }
}
