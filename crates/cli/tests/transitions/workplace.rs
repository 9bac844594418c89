//! The operator's folder, the commands that they run in it, and the servers that its files name.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use testkit::cli::run_in;
use testkit::scratch::Scratch;
use testkit::{Behaviour, FakeService, Redis, Reply, Seen, Wasm};

use super::audit::Run;
use super::design::{Design, Mode, Service};
use super::plan::Operation;
use super::recording::Recording;

/// What `--into` of 0.12.0 made of `shop.yaml` and `rules.yaml`, with `--redis 127.0.0.1:6390` and
/// the module below.
const RELEASED_FILE: &str = include_str!("protected-0.12.0.yaml");
const RELEASED_MODULE: &str = "idempotency-0.12.0.wasm";

/// The ports that the files give each service, and Redis.
const SERVICES: [(Service, u16); 3] = [
    (Service::Ledger, 3001),
    (Service::Members, 3002),
    (Service::Refunds, 3003),
];
const REDIS_PORT: u16 = 6390;

/// The header in which a request tells the service how long to take.
pub const DURATION_HEADER: &str = "x-milliseconds";

pub struct Workplace {
    folder: Scratch,
    services: Vec<FakeService>,
    redis: Redis,
}

/// A file for Envoy, and all that the command printed which made or checked it.
#[derive(Clone)]
pub struct Prepared {
    pub text: String,
    pub messages: String,
}

impl Workplace {
    /// Starts Redis and the services, which write each of their runs to `recording`.
    pub async fn start(recording: &Recording) -> Self {
        let mut services = Vec::new();
        for (service, _) in SERVICES {
            services.push(start_service(service, recording.clone()).await);
        }

        let folder = Scratch::new();
        let module = Wasm::Dist.path();
        let released = old_module().unwrap_or_else(|| module.clone());
        fs::copy(module, folder.path().join("idempotency.wasm")).unwrap();
        fs::copy(released, folder.path().join(RELEASED_MODULE)).unwrap();

        Self {
            folder,
            services,
            redis: Redis::start().await,
        }
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    pub const fn redis(&self) -> &Redis {
        &self.redis
    }

    /// The service that takes the payments of the default design.
    pub fn ledger(&self) -> &FakeService {
        &self.services[0]
    }

    /// Saves the file of 0.12.0 as `protected.yaml`.
    pub fn install_released(&self) -> Prepared {
        let text = self.with_real_ports(RELEASED_FILE);
        self.folder.put("protected.yaml", &text);

        Prepared {
            text,
            messages: String::new(),
        }
    }

    /// Does what the manual says for an operation that leads to `design`. `files` are the ones
    /// that Envoy has had, in their order.
    pub fn prepare(&self, operation: Operation, design: Design, files: &[Prepared]) -> Prepared {
        match operation {
            Operation::Restart => Prepared {
                text: files[files.len() - 1].text.clone(),
                messages: String::new(),
            },
            Operation::PreviousFile => {
                let previous = self.compare("previous.yaml", &files[files.len() - 2].text);
                self.folder.put("protected.yaml", &previous.text);
                previous
            }
            Operation::SetMode(Mode::Removed) => {
                self.compare("envoy.yaml", &self.with_real_ports(&design.source()))
            }
            Operation::Upgrade
            | Operation::AddRoute
            | Operation::AddListener
            | Operation::MoveRoute
            | Operation::TuneRule
            | Operation::ChangeScope
            | Operation::ChangeKeyPrefix
            | Operation::SetMode(_) => {
                let mut flags = vec!["--listener=ingress"];
                if design.has_back_office {
                    flags.push("--listener=back-office");
                }
                self.protect(&design.source(), &design.rules(), &flags)
            }
        }
    }

    /// Writes `protected.yaml` with `--into`.
    pub fn protect(&self, source: &str, rules: &str, flags: &[&str]) -> Prepared {
        self.folder.put("envoy.yaml", &self.with_real_ports(source));

        self.generate(rules, &[&["--into=envoy.yaml"], flags].concat())
    }

    /// Writes `protected.yaml` with `envoy-snippet`, for Wasm and this Redis unless `flags` name a
    /// module.
    pub fn generate(&self, rules: &str, flags: &[&str]) -> Prepared {
        self.folder.put("idempotency.yaml", rules);

        let redis = format!("--redis={}", self.redis.addr());
        let mut arguments = vec![
            "envoy-snippet",
            "idempotency.yaml",
            "--output=protected.yaml",
        ];
        if !flags.iter().any(|flag| flag.starts_with("--module")) {
            arguments.extend(["--module=idempotency.wasm", &redis]);
        }
        arguments.extend(flags);

        let ended = run_in(self.path(), &arguments).expect(0, "");
        assert!(!ended.err.contains("runs inline"), "{}", ended.err);

        Prepared {
            text: fs::read_to_string(self.path().join("protected.yaml")).unwrap(),
            messages: ended.err,
        }
    }

    /// Saves a file, and checks it against `protected.yaml`.
    fn compare(&self, name: &str, text: &str) -> Prepared {
        self.folder.put(name, text);

        let ended = run_in(self.path(), &["validate", name, "--against=protected.yaml"]);
        assert!(ended.code <= 1, "{ended:#?}");

        Prepared {
            text: text.to_owned(),
            messages: ended.out + &ended.err,
        }
    }

    /// Replaces the ports that the files show by those of this test's servers.
    fn with_real_ports(&self, text: &str) -> String {
        let mut ports = vec![(REDIS_PORT, self.redis.addr().port())];
        for ((_, shown), service) in SERVICES.iter().zip(&self.services) {
            ports.push((*shown, service.addr().port()));
        }

        let mut text = text.to_owned();
        for (shown, real) in ports {
            text = text.replace(
                &format!("port_value: {shown} "),
                &format!("port_value: {real} "),
            );
        }
        text
    }
}

/// The module for the file of 0.12.0, if it is not today's.
pub fn old_module() -> Option<PathBuf> {
    std::env::var_os("TRANSITIONS_OLD_MODULE").map(PathBuf::from)
}

/// A service that records each request, and answers 200 after the time in `DURATION_HEADER`.
async fn start_service(service: Service, recording: Recording) -> FakeService {
    let answer = move |seen: Seen, _| {
        recording.add_run(Run {
            key: seen.header("idempotency-key").unwrap().to_owned(),
            is_guest: seen.header("x-account-id") == Some("guest"),
            service,
            at: recording.now(),
        });

        let milliseconds = seen
            .header(DURATION_HEADER)
            .map_or(0, |text| text.parse().unwrap());
        std::future::ready(Reply::echo(200).after(Duration::from_millis(milliseconds)))
    };

    let fake_service = FakeService::start().await;
    fake_service.on("/", Behaviour::func(answer));
    fake_service
}
