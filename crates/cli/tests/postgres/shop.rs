//! A service behind `run`, or behind `protect` and `serve-store`, and a steady flow of payments.

use std::net::SocketAddr;
use std::time::Duration;

use testkit::cli::{Running, command, run_in, url};
use testkit::files::read;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{
    Envoy, FakeService, Port, Protocol, Request, Response, StoreService, all_at_once, eventually,
    move_cluster, new_payment, retry_until, send_once,
};

/// A user's bootstrap, with the cluster `shop`.
pub const BOOTSTRAP: &str = include_str!("../configuration/into/shops/retrying.yaml");
pub const SETTINGS: &str = "idempotency.yaml";
const PAYMENT_INTERVAL: Duration = Duration::from_millis(100);

pub struct Shop {
    pub service: FakeService,
    front: Front,
    _folder: Scratch,
}

enum Front {
    Run(Running),
    Protect {
        envoy: Box<Envoy>,
        store_service: StoreService,
        _store_port: Port,
    },
}

impl Shop {
    /// `options` go to `init`.
    pub async fn behind_run(store: &str, options: &[&str]) -> Self {
        let service = FakeService::start().await;
        let folder = Scratch::new();
        let options = [&["--store", store, "--scope", "shared"], options].concat();
        let running = Running::init(folder.path(), &url(&service), &options).await;

        Self::open(service, Front::Run(running), folder).await
    }

    /// `more_settings` are added to the file that `init` has written.
    pub async fn behind_protect(store: &str, more_settings: &str) -> Self {
        let service = FakeService::start().await;
        let store_port = Port::new();
        let folder = protected_folder(store, &store_port, more_settings);

        let mut serve_store = command(&["serve-store", "--admin-listen=127.0.0.1:0"]);
        serve_store.current_dir(folder.path());
        let store_service = StoreService::ready(serve_store).await;

        // The test's Envoy doesn't start in this folder.
        let module = folder.path().join("idempotency.wasm");
        let output = read(folder.path().join("protected.yaml"));
        let mut bootstrap =
            parse_yaml(&edit(&output, "idempotency.wasm", module.to_str().unwrap()));
        move_cluster(&mut bootstrap, "shop", service.addr());
        let token = read(folder.path().join("store-token"));
        let envoy = Envoy::shipped(bootstrap)
            .native(false)
            .workers(2)
            .env("IDEMPOTENCY_STORE_TOKEN", token.trim());

        let front = Front::Protect {
            envoy: Box::new(envoy.start().await),
            store_service,
            _store_port: store_port,
        };
        Self::open(service, front, folder).await
    }

    async fn open(service: FakeService, front: Front, folder: Scratch) -> Self {
        let shop = Self {
            service,
            front,
            _folder: folder,
        };
        shop.pay_with_retries().await;
        shop
    }

    fn addr(&self) -> SocketAddr {
        match &self.front {
            Front::Run(running) => running.addr,
            Front::Protect { envoy, .. } => envoy.addr(),
        }
    }

    pub fn envoy(&self) -> &Envoy {
        match &self.front {
            Front::Run(_) => panic!("`run` has its own Envoy"),
            Front::Protect { envoy, .. } => envoy,
        }
    }

    /// The log of the process that is connected to the database.
    pub fn log(&self) -> String {
        match &self.front {
            Front::Run(running) => running.output(),
            Front::Protect { store_service, .. } => store_service.log_text(),
        }
    }

    pub async fn wait_log(&self, text: &str) {
        eventually(text, async || self.log().contains(text)).await;
    }

    pub async fn ask(&self, request: &Request) -> Response {
        send_once(self.addr(), Protocol::Http1, request)
            .await
            .unwrap()
    }

    /// Retries a new payment until the store takes it, and asserts that it runs once.
    pub async fn pay_with_retries(&self) {
        let (key, request) = new_payment("/payments");
        let is_final = |answer: &Response| ![409, 503].contains(&answer.status);

        let (first, _) = retry_until(self.addr(), Protocol::Http1, &request, is_final).await;
        let (retry, _) = retry_until(self.addr(), Protocol::Http1, &request, is_final).await;

        assert!(first.ran() && retry.replays(&first), "{first:?} {retry:?}");
        assert_eq!(self.service.executions_of(&key), 1);
    }

    /// Begins ten payments a second, and returns how many were refused. Each is sent up to `tries`
    /// times, a second after its last refusal. A paid one must have run once, and a refused one
    /// never.
    pub async fn refusals_in(&self, seconds: u32, tries: u32) -> usize {
        let payments = (0..seconds * 10).map(async |number| {
            tokio::time::sleep(PAYMENT_INTERVAL * number).await;
            self.is_paid(tries).await
        });

        let outcomes = all_at_once(payments).await;
        outcomes.into_iter().filter(|is_paid| !is_paid).count()
    }

    async fn is_paid(&self, tries: u32) -> bool {
        let (key, request) = new_payment("/payments");

        let mut answer = self.ask(&request).await;
        for _ in 1..tries {
            if answer.status != 503 {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            answer = self.ask(&request).await;
        }

        assert!([200, 503].contains(&answer.status), "{answer:?}");
        let is_paid = answer.status == 200;
        assert_eq!(self.service.executions_of(&key), usize::from(is_paid));
        is_paid
    }
}

/// Runs `init --envoy` and `protect`.
fn protected_folder(store: &str, store_port: &Port, more_settings: &str) -> Scratch {
    let folder = Scratch::with_files(&[("envoy.yaml", BOOTSTRAP)]);
    let init = [
        "init",
        "--envoy=envoy.yaml",
        "--scope=shared",
        "--path=/payments",
        "--store",
        store,
    ];
    run_in(folder.path(), &init).expect(0, "wrote");

    let written = read(folder.path().join(SETTINGS));
    let settings = edit(&written, "127.0.0.1:9000", &store_port.addr().to_string());
    folder.put(SETTINGS, &format!("{settings}{more_settings}\n"));

    run_in(folder.path(), &["protect", "--offline"]).expect(0, "wrote protected.yaml");
    folder
}
