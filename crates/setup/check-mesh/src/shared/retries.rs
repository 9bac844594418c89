//! Reports the model's verdict on the retries and mirrors in the route resources of Istio and Envoy
//! Gateway.

use envoy_mesh::entries::{RouteEntry, Source};
use envoy_mesh::gateway::BackendTrafficPolicy;
use envoy_mesh::retries::{Located, MeshRisk, MeshVerdict, UnsafeRetries};
use envoy_model::envoy::GuardGap;
use envoy_yaml::Span;

use idempotency_check::Code;
use idempotency_check::rules::resending::{MIRROR_ADVICE, MIRRORED};

const CODE: Code = Code::RouteRetries;
const MAY_HAVE_RUN: &str = "these retries may send a request again that the service has executed";
const ON_GRPC_STATUS: &str = "resend a request if its response has the header grpc-status: 1 or 14, though the service may have executed it";
const TRIGGERS: &str = "set retry.retryOn.triggers: [connect-failure, refused-stream] in a BackendTrafficPolicy. \
    Also set trust_route_retries: true if all routes of the rule have such retries, and no client can send x-envoy-retry-on";

/// What is wrong with a route or a policy, if it takes covered requests.
pub struct Faults {
    /// Retries that may resend an executed request, unless the retry guard stops them.
    pub retries: Option<Fault>,
    /// Why the guard doesn't cover them.
    pub gap: Option<GuardGap>,
    /// The faults that remain with the guard.
    pub others: Vec<Fault>,
}

impl From<MeshVerdict> for Faults {
    fn from(verdict: MeshVerdict) -> Self {
        Self {
            retries: verdict.retries.as_ref().map(fault_of_retries),
            gap: verdict.gap,
            others: verdict.risks.iter().map(fault_of_risk).collect(),
        }
    }
}

pub struct Fault {
    pub is_error: bool,
    pub code: Code,
    pub path: String,
    pub span: Span,
    pub message: String,
    pub advice: &'static str,
}

impl Fault {
    fn error((path, span): (&str, Span), message: impl Into<String>, advice: &'static str) -> Self {
        Self {
            is_error: true,
            code: CODE,
            path: path.to_owned(),
            span,
            message: message.into(),
            advice,
        }
    }

    fn warning(at: (&str, Span), message: impl Into<String>, advice: &'static str) -> Self {
        Self {
            is_error: false,
            ..Self::error(at, message, advice)
        }
    }

    /// Adds to the message why the retry guard doesn't cover the fault.
    pub fn despite_guard(self, gap: GuardGap) -> Self {
        let message = format!(
            "{}. The retry guard doesn't cover it, because {}",
            self.message,
            gap.reason()
        );
        Self { message, ..self }
    }
}

pub fn entry_faults(entry: &RouteEntry<'_>) -> Faults {
    let mut faults = Faults::from(MeshVerdict::for_route(entry));

    // A rule of the Gateway API has its mirror among its filters, in front of the other settings.
    if matches!(entry.source, Source::GatewayApi { .. }) {
        faults
            .others
            .sort_by_key(|fault| fault.code != Code::Mirroring);
    }
    faults
}

pub fn traffic_policy_faults(policy: BackendTrafficPolicy<'_>) -> Faults {
    MeshVerdict::for_traffic_policy(policy).into()
}

fn fault_of_retries(retries: &Located<UnsafeRetries>) -> Fault {
    const ISTIO_ADVICE: &str = "set retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }. \
        Also set trust_route_retries: true if all routes of the rule have such retries, and no client can send x-envoy-retry-on";
    const RULE_ADVICE: &str = "remove retry, which can't be limited to connect-failure and refused-stream: a BackendTrafficPolicy or a VirtualService can";

    let at = (retries.path.as_str(), retries.span);
    match &retries.what {
        UnsafeRetries::IstioDefaults => {
            let message = format!("Istio's default retries {ON_GRPC_STATUS}");
            Fault::warning(at, message, ISTIO_ADVICE)
        }
        UnsafeRetries::IstioConditions(list) => {
            let message =
                format!("retryOn: {list} sends a request again that may have been executed");
            Fault::error(at, message, ISTIO_ADVICE)
        }
        UnsafeRetries::GatewayRule => Fault::error(at, MAY_HAVE_RUN, RULE_ADVICE),
        UnsafeRetries::WithoutRetryOn => {
            let message = "without triggers in retryOn, Envoy Gateway also retries after a 503, which may come from an execution";
            Fault::error(at, message, TRIGGERS)
        }
        UnsafeRetries::DefaultTriggers => {
            let message = format!("Envoy Gateway's default triggers {ON_GRPC_STATUS}");
            Fault::warning(at, message, TRIGGERS)
        }
        UnsafeRetries::Triggers => Fault::error(at, MAY_HAVE_RUN, TRIGGERS),
    }
}

fn fault_of_risk(risk: &Located<MeshRisk>) -> Fault {
    const HEADER_ADVICE: &str = "leave the x-envoy-* headers for retries alone on covered routes";
    const SETS: &str = "the route sets an x-envoy-* header for retries, which may send a request again that the service has executed";
    const REMOVES: &str = "the route removes an x-envoy-* header for retries, by which the filter may have forbidden them";

    let at = (risk.path.as_str(), risk.span);
    match risk.what {
        MeshRisk::TryTimeout(setting) => {
            let message = format!(
                "{setting} gives up on an attempt that may still be running, so its outcome is unknown"
            );
            let advice = "take the timeout for each try out of covered routes";
            Fault::warning(at, message, advice)
        }
        MeshRisk::SetsRetryHeader => Fault::error(at, SETS, HEADER_ADVICE),
        MeshRisk::RemovesRetryHeader => Fault::warning(at, REMOVES, HEADER_ADVICE),
        MeshRisk::Mirror => Fault {
            code: Code::Mirroring,
            ..Fault::warning(at, MIRRORED, MIRROR_ADVICE)
        },
    }
}
