//! What `idempotency envoy-snippet` prints for a plugin configuration: a bootstrap, or those of its
//! blocks that the filter needs.

use std::time::Duration;

use askama::Template;
use idempotency::config::{BodyFrom, Config, InFlight, Rule};

use crate::address::Address;
use crate::blocks::{
    Admin, Bootstrap, Execution, ExecutionAddress, Filter, HttpFilter, Listener, LongestIdle,
    NativeFilter, NativeModule, Plugin, Retries, RouteAction, Routes, Scalar, Seconds, Service,
    SkipList, Skipping, Socket, Store, Timeout, Uncovered, VirtualHost, Vm, WasmFilter,
    covers_custom_method,
};
use crate::limits::{ROUTE_SECONDS, buffer_limit, http2_window, max_client_wait, route_timeout};

/// The entries of `http_filters` for a plugin configuration.
#[derive(Clone, Copy)]
pub struct Entries<'a> {
    pub config: &'a Config,
    /// The text of `config`.
    pub json: &'a str,
    pub is_native: bool,
    /// The path from which Envoy loads the module.
    pub module: &'a str,
    /// Whether the user says that no route names a rule, so that other paths may skip the filter.
    pub skips_uncovered: bool,
}

pub struct Snippet<'a> {
    pub filter: Entries<'a>,
    pub store: Option<Store>,
    /// The service.
    pub upstream: Address,
    /// The file with the CAs of the service's certificate.
    pub ca_file: &'a str,
    pub port: u16,
    pub admin_port: u16,
}

#[derive(Template)]
#[template(path = "snippet.yaml", escape = "none")]
struct Excerpt {
    bootstrap: Bootstrap,
}

impl Entries<'_> {
    /// Builds the entries in their order: the filter, and for Wasm the body reader in front and the
    /// gRPC Lua filter behind, if the configuration needs them.
    pub fn filters(&self, list: SkipList) -> Vec<HttpFilter> {
        let module = Scalar::quoted(self.module);
        let plugin = Plugin::new(self.json.trim());

        if self.is_native {
            let filter = NativeFilter {
                module: NativeModule::File(module),
                plugin,
            };
            let filter = Filter::Native(filter);
            return vec![HttpFilter::Skipping(Skipping { filter, list })];
        }

        let vm = Vm::from_config(module, self.config);
        let mut filters = Vec::new();
        if self.config.body_from == BodyFrom::Reader {
            filters.push(HttpFilter::BodyReader(vm.clone()));
        }
        let filter = Filter::Wasm(WasmFilter::new(vm, plugin));
        filters.push(HttpFilter::Skipping(Skipping { filter, list }));
        if self.config.protects_grpc() {
            filters.push(HttpFilter::GrpcLua);
        }

        filters
    }

    /// Builds the execution listener, if a rule needs one. `suffix` is appended to its names, in a
    /// file with several of them.
    pub fn execution(&self, routes: Routes, suffix: Option<&str>) -> Option<Execution> {
        self.config.rules_through_listener().next()?;
        let cluster = self.config.execute_cluster.as_ref()?;

        let address = if self.is_native {
            let socket = suffixed("/tmp/idempotency-execute", '-', suffix) + ".sock";
            ExecutionAddress::Pipe(Scalar::quoted(&socket))
        } else {
            ExecutionAddress::Internal
        };

        let defaults = Execution::default();
        Some(Execution {
            cluster_name: suffixed(cluster, '-', suffix),
            name: suffixed(&defaults.name, '_', suffix),
            address,
            idle_timeout: idle_timeout(self.config),
            routes,
            has_custom_methods: covers_custom_method(self.config),
            ..defaults
        })
    }
}

fn suffixed(name: &str, separator: char, suffix: Option<&str>) -> String {
    match suffix {
        Some(suffix) => format!("{name}{separator}{suffix}"),
        None => name.to_owned(),
    }
}

impl Snippet<'_> {
    /// A complete bootstrap.
    pub fn whole(self) -> String {
        format!("{}\n", self.bootstrap())
    }

    /// The blocks to paste into a bootstrap.
    pub fn excerpt(self) -> String {
        let bootstrap = self.bootstrap();
        format!("{}\n", Excerpt { bootstrap })
    }

    fn bootstrap(self) -> Bootstrap {
        let min_envoy_version = if self.filter.is_native {
            "1.39"
        } else {
            "1.36"
        };
        let about = format!(
            "# Made by `idempotency envoy-snippet --whole`: Envoy {min_envoy_version} or newer with the idempotency filter."
        );

        let service = Service {
            removes_internal_mark: has_direct_rule(self.filter.config),
            ..Service::from_address(&self.upstream, self.ca_file)
        };
        let plain = Bootstrap::new(&about, self.listener(), service);

        Bootstrap {
            admin: Admin::Port(Socket::local(self.admin_port)),
            has_grpc: self.filter.config.protects_grpc(),
            execution: self
                .filter
                .execution(Routes::Repeated(self.virtual_host()), None),
            store: self.store,
            ..plain
        }
    }

    fn listener(&self) -> Listener {
        let config = self.filter.config;
        let longest_idle = if has_direct_rule(config) {
            LongestIdle::Direct
        } else if config.rules_through_listener().next().is_some() {
            LongestIdle::Detached
        } else {
            LongestIdle::Route
        };

        let uncovered = if self.filter.skips_uncovered {
            Uncovered::by_method_and_path(config)
        } else {
            Uncovered::BY_METHOD
        };

        Listener {
            buffer_limit: buffer_limit(config),
            http2_window: http2_window(config),
            idle_timeout: idle_timeout(config),
            longest_idle,
            ..Listener::new(
                Socket::local(self.port),
                self.filter.filters(SkipList::Plain(uncovered)),
                Routes::Inline(self.virtual_host()),
            )
        }
    }

    fn virtual_host(&self) -> VirtualHost {
        let config = self.filter.config;

        // A rule that distrusts retries would record a failure after one, even if nothing executed.
        let trusts_retries = config.active_rules().all(|rule| rule.trust_route_retries);
        let retries = trusts_retries.then_some(Retries::Http);

        VirtualHost {
            action: RouteAction::new(&self.upstream, choose_route_timeout(config), retries),
            has_grpc: config.protects_grpc(),
            slow_route: None,
        }
    }
}

/// Whether a rule is `detached_direct`. The service's cluster must then remove `x-envoy-internal`,
/// which Envoy adds to such requests.
pub fn has_direct_rule(config: &Config) -> bool {
    config.active_rules().any(|rule| rule.is_direct)
}

/// Chooses the route's timeout: just below the longest `execute_timeout` of the rules that use the
/// execution listener, or else Envoy's default, raised to the longest `wait_timeout`.
fn choose_route_timeout(config: &Config) -> Timeout {
    let detached_rules = config.rules_through_listener();
    if let Some(longest) = detached_rules.filter_map(Rule::execute_timeout).max() {
        return Timeout::BelowExecution(route_timeout(longest).into());
    }

    let wait = longest_wait(config);
    if wait.as_secs_f64() > ROUTE_SECONDS {
        Timeout::Waiting(wait.into())
    } else {
        Timeout::DEFAULT
    }
}

/// For how long a client may wait without a byte, for an execution or as a duplicate.
pub fn longest_silence(config: &Config) -> Duration {
    max_client_wait(config)
        .map(|(limit, _)| limit)
        .unwrap_or_default()
        .max(longest_wait(config))
}

/// An idle timeout that outlasts every execution, and a duplicate that still waits.
pub fn idle_timeout(config: &Config) -> Seconds {
    let for_executions = idle_seconds(longest_execution_seconds(config));
    let wait = longest_wait(config).as_secs();

    let seconds = if wait >= for_executions {
        idle_seconds(wait)
    } else {
        for_executions
    };
    Duration::from_secs(seconds).into()
}

/// Returns an idle timeout 10 seconds above the longest silence, and at least 20 seconds.
fn idle_seconds(silence_seconds: u64) -> u64 {
    silence_seconds.saturating_add(10).max(20)
}

/// The longest `execute_timeout` in seconds, rounded up.
fn longest_execution_seconds(config: &Config) -> u64 {
    let longest = config.longest_execute_timeout().unwrap_or_default();
    u64::try_from(longest.as_millis().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// The longest `wait_timeout` of the rules that let duplicates wait; zero if there are none.
fn longest_wait(config: &Config) -> Duration {
    let waiting = config
        .active_rules()
        .filter(|rule| rule.in_flight == InFlight::Wait);
    waiting
        .map(|rule| rule.wait_timeout)
        .max()
        .unwrap_or_default()
}
