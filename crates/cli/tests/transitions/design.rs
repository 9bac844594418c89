//! The configuration that the operator wants, the two files that express it, and what it means for
//! a payment.
//!
//! `shop.yaml` is an Envoy without the filter, whose listener `ingress` routes `/payments` to the
//! cluster `ledger`. `rules.yaml` has one detached rule for those, with its records in Redis.

use testkit::manifests::edit;

const SHOP: &str = include_str!("shop.yaml");
const RULES: &str = include_str!("rules.yaml");

/// The line of `shop.yaml` that says where payments go.
const PAYMENT_ACTION: &str = "                route: { cluster: ledger }\n";
/// Settings of a route that refuse the account `guest`.
const NO_GUESTS: &str = r#"                typed_per_filter_config:
                  envoy.filters.http.rbac:
                    "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBACPerRoute
                    rbac:
                      rules:
                        action: DENY
                        policies:
                          guests:
                            permissions: [{ any: true }]
                            principals: [{ header: { name: x-account-id, string_match: { exact: guest } } }]
"#;

/// The clusters of `shop.yaml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Ledger,
    Members,
    /// No client of the test sends anything that is meant for it.
    Refunds,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Enforce,
    Shadow,
    Off,
    /// Envoy runs the source file.
    Removed,
}

/// The default is `shop.yaml` with `rules.yaml`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Design {
    /// How many routes to the refunds service are in front of the payments' route.
    pub refund_routes: usize,
    /// Whether a listener for the refunds service is in front of the clients' one.
    pub has_back_office: bool,
    /// Whether payments go to the members' service, with an RBAC rule that refuses guests.
    pub is_for_members: bool,
    /// Whether the rule has settings that don't affect retries.
    pub is_tuned: bool,
    /// Whether the scope also has the header `x-tenant`.
    pub has_tenant_scope: bool,
    /// Whether the records have another `key_prefix`.
    pub has_second_prefix: bool,
    pub mode: Mode,
}

/// Why a change lets retries run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    Coverage,
    Removal,
    Scope,
    Store,
}

impl Harm {
    /// Whether the output of a command has the finding that warns of it.
    pub fn is_announced_in(self, messages: &str) -> bool {
        match self {
            Self::Coverage => messages.contains("[changed-coverage]"),
            Self::Removal => {
                Self::Coverage.is_announced_in(messages) || messages.contains("[not-compared]")
            }
            Self::Scope => messages.contains("[changed-scope]"),
            Self::Store => messages.contains("[changed-store]"),
        }
    }
}

impl Design {
    /// The service that a payment must reach, or `None` if RBAC must refuse it.
    pub const fn service_for(self, is_guest: bool) -> Option<Service> {
        match (self.is_for_members, is_guest) {
            (false, _) => Some(Service::Ledger),
            (true, false) => Some(Service::Members),
            (true, true) => None,
        }
    }

    /// The harm of a change from `old` to this design. Only an enforced rule has protection to
    /// lose.
    pub fn harm_after(self, old: Self) -> Option<Harm> {
        if old.mode != Mode::Enforce {
            None
        } else if self.mode == Mode::Removed {
            Some(Harm::Removal)
        } else if self.mode != Mode::Enforce {
            Some(Harm::Coverage)
        } else if self.has_tenant_scope != old.has_tenant_scope {
            Some(Harm::Scope)
        } else if self.has_second_prefix != old.has_second_prefix {
            Some(Harm::Store)
        } else {
            None
        }
    }

    /// The text of `envoy.yaml`.
    pub fn source(self) -> String {
        let mut source = SHOP.to_owned();

        if self.is_for_members {
            let action = edit(PAYMENT_ACTION, "ledger", "members") + NO_GUESTS;
            source = edit(&source, PAYMENT_ACTION, &action);
        }

        for number in 0..self.refund_routes {
            let condition =
                format!("              - match: {{ prefix: /payments/refunds/{number} }}\n");
            let action = edit(PAYMENT_ACTION, "ledger", "refunds");
            let routes = format!("routes:\n{condition}{action}{NO_GUESTS}");
            source = edit(&source, "routes:\n", &routes);
        }

        if self.has_back_office {
            let listeners = format!("  listeners:\n{}", back_office());
            source = edit(&source, "  listeners:\n", &listeners);
        }

        source
    }

    /// The text of `idempotency.yaml`.
    pub fn rules(self) -> String {
        let mut rules = match self.mode {
            Mode::Enforce | Mode::Removed => RULES.to_owned(),
            Mode::Shadow => edit(RULES, "enforce", "shadow"),
            Mode::Off => edit(RULES, "enforce", "off"),
        };

        if self.is_tuned {
            let settings = "wait_timeout: 20s\n  labels: [method, path]";
            rules = edit(&rules, "wait_timeout: 30s", settings);
        }
        if self.has_tenant_scope {
            rules = edit(&rules, "scope: [", "scope: [{ header: x-tenant }, ");
        }
        if self.has_second_prefix {
            rules = edit(&rules, "first:", "second:");
        }

        rules
    }
}

/// A copy of the clients' listener that leads to the refunds service.
fn back_office() -> String {
    let start = SHOP.find("  - name: ingress").unwrap();
    let end = SHOP.find("  clusters:").unwrap();

    SHOP[start..end]
        .replace("ingress", "back-office")
        .replace("shop", "office")
        .replace("10000", "10001")
        .replace("ledger", "refunds")
}
