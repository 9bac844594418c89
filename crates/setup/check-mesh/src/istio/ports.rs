//! Finds Services whose ports Istio gives no HTTP filters, because they are declared as another
//! protocol.

use envoy_mesh::kubernetes::Service;

use idempotency_check::Code;
use idempotency_check::Report;

pub const NEVER: &str = "its requests never meet the filter";
const OPAQUE: [&str; 3] = ["tcp", "tls", "https"];

/// Reports an error if every port of the `services` is declared as TCP or TLS.
pub fn check(services: &[Service<'_>], report: &mut Report) {
    let Some(service) = services.first() else {
        return;
    };

    let mut ports = services
        .iter()
        .flat_map(|service| service.port_protocols())
        .peekable();
    if ports.peek().is_some() && ports.all(is_opaque) {
        report.error(
            Code::Bypassed,
            service.ports_location(),
            format!(
                "Istio treats every port of {} as TCP or TLS, so {NEVER}",
                service.title()
            ),
            "serve plain HTTP inside the mesh, and set appProtocol: http",
        );
    }
}

/// Whether Istio passes a port's traffic on without reading it as HTTP.
fn is_opaque(protocol: Option<&str>) -> bool {
    protocol.is_some_and(|protocol| {
        OPAQUE
            .iter()
            .any(|name| name.eq_ignore_ascii_case(protocol))
    })
}
