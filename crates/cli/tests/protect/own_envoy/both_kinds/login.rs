//! A store that refuses the password at the start of `run`.

use testkit::{
    Port, Postgres, Protocol, Redis, Request, START_PATIENCE, eventually, exit, poll_until,
    send_once,
};

use super::{KINDS, Kind, switch_to_generated_envoy};
use crate::protect::own_envoy::{Shop, payment, ready, stop};

const OURS: &str = "our-s3cret";
const REFUSED: &str = "the store refuses the password";

enum Store {
    Redis(Redis),
    Postgres(Postgres),
}

impl Store {
    /// Returns the servers with their URLs. Each wants another password than ours.
    async fn all() -> [(Self, String); 2] {
        let redis = Redis::start().await;
        redis
            .command("ACL SETUSER shop on >other ~* &* +@all")
            .await;
        // After a refused login, Envoy goes on as the default user.
        redis
            .command("ACL SETUSER default -@all +@admin +@connection +acl")
            .await;
        let redis_url = format!("redis://shop@{}", redis.addr());

        let postgres = Postgres::start();
        let postgres_url = postgres.create_ordinary_user() + "?sslmode=disable";
        postgres.sql("ALTER USER shop PASSWORD 'other'; GRANT ALL ON SCHEMA public TO shop");
        let rules =
            "host all postgres all trust\nlocal all all trust\nhost all shop all scram-sha-256\n";
        postgres.put("pg_hba.conf", rules);
        // This waits until the server has read its files again.
        postgres.set("work_mem", "5MB");

        [
            (Self::Redis(redis), redis_url),
            (Self::Postgres(postgres), postgres_url),
        ]
    }

    /// Changes the password, and ends the connections that have logged in.
    async fn set_password(&self, password: &str) {
        match self {
            Self::Redis(redis) => {
                redis
                    .command(&format!("ACL SETUSER shop resetpass >{password}"))
                    .await;
                redis.command("CLIENT KILL USER shop").await;
            }
            Self::Postgres(postgres) => {
                postgres.sql(&format!("ALTER USER shop PASSWORD '{password}'"));
                postgres.sql(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'shop'",
                );
            }
        }
    }
}

async fn is_ready(probes: &Port) -> bool {
    let response = send_once(probes.addr(), Protocol::Http1, &Request::get("/readyz")).await;
    response.unwrap().status == 200
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_not_ready_until_the_store_accepts_the_password() {
    for (store, url) in Store::all().await {
        for kind in KINDS {
            store.set_password("other").await;
            // A user of Redis needs a password file, which the first settings lack.
            let first_url = url.replace("redis://shop@", "redis://");
            let shop = Shop::new(&first_url, matches!(store, Store::Postgres(_))).await;
            shop.folder.0.put("password", OURS);
            shop.folder.edit("idempotency.yaml", &first_url, &url);
            shop.set("store_password_file: password");

            match kind {
                Kind::OwnEnvoy => assert_it_serves_and_waits(&shop, &store).await,
                Kind::Flags => assert_it_ends(&shop, &url).await,
            }
        }
    }
}

async fn assert_it_serves_and_waits(shop: &Shop, store: &Store) {
    let probes = Port::new();
    let run = shop.spawn(shop.command(&[&format!("--admin-listen={}", probes.addr())]));
    poll_until(START_PATIENCE, REFUSED, async || {
        run.output().contains(REFUSED).then_some(())
    })
    .await;

    assert_eq!(shop.ask(&Request::get("/catalog")).await.status, 200);
    assert_eq!(shop.ask(&payment("order-1")).await.status, 503);
    assert_eq!(shop.service.executions_of("order-1"), 0);
    assert!(!is_ready(&probes).await);
    assert!(!run.output().contains("ready: "), "{}", run.output());

    store.set_password(OURS).await;
    let run = ready(run).await;
    eventually("it is ready", async || is_ready(&probes).await).await;
    assert!(shop.pay("order-2").await.ran());
    assert_eq!(shop.service.executions_of("order-2"), 1);

    store.set_password("other").await;
    eventually("payments fail", async || {
        shop.ask(&payment("order-2")).await.status == 503
    })
    .await;
    assert!(is_ready(&probes).await);
    assert_eq!(shop.service.executions_of("order-2"), 1);
    assert!(!stop(run).await.contains(OURS));
}

/// The generated Envoy needs its store at the start.
async fn assert_it_ends(shop: &Shop, url: &str) {
    switch_to_generated_envoy(shop, url);
    let mut run = shop.spawn(shop.command(&["--store-password-file=password"]));

    assert_eq!(
        run.exit_code().await,
        Some(exit::UNREACHABLE),
        "{}",
        run.output()
    );
    let log = run.output();
    assert!(log.contains("password") && !log.contains(OURS), "{log}");
    assert!(std::net::TcpStream::connect(shop.ingress.addr()).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_ready_while_the_store_is_merely_down() {
    let shop = Shop::on_redis("redis://127.0.0.1:1").await;
    let probes = Port::new();
    let run = shop
        .start(&[&format!("--admin-listen={}", probes.addr())])
        .await;

    assert!(is_ready(&probes).await);
    assert_eq!(shop.ask(&payment("order-1")).await.status, 503);
    assert_eq!(shop.service.executions_of("order-1"), 0);
    assert!(!stop(run).await.contains(REFUSED));
}
