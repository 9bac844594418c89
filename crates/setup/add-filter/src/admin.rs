//! Adds the admin interface and the admin layer of the runtime, where they are asked for.

use envoy_model::envoy::Address;
use envoy_templates::admin_address::AdminAddress;
use envoy_templates::blocks::Scalar;
use envoy_yaml::Manifest;
use envoy_yaml::edit::{EditError, Part};

use crate::diagnostic::Diagnostic;
use crate::notices::Notices;
use crate::resources::runtime;
use crate::warnings::Harm;

/// Only the owner may connect. Envoy wants the number in decimal.
const SOCKET_MODE: u32 = 0o600;

/// The settings `envoy.admin` and `envoy.admin_layer`. The default adds nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct AdminSettings<'a> {
    /// For a file without an admin interface.
    pub address: Option<&'a AdminAddress>,
    pub has_layer: bool,
}

pub fn add(
    manifest: &Manifest,
    settings: AdminSettings<'_>,
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), EditError> {
    if settings.address.is_none() && !settings.has_layer {
        return Ok(());
    }

    let own_address = Address::for_admin(manifest);
    let is_local = match (own_address, settings.address) {
        (Some(own), asked) => {
            if asked.is_some() {
                let message = "envoy.admin has no effect, because this file already has an admin interface. Remove the \
                    setting";
                let warning = Diagnostic::at(own.span().line, message);
                notices.warnings.add(Harm::Minor, [warning]);
            }
            own.is_on_this_machine()
        }
        (None, Some(asked)) => {
            add_interface(asked, root, notices)?;
            asked.is_on_this_machine()
        }
        (None, None) => {
            let message = "envoy.admin_layer has no effect without an admin interface. Add `admin: unix:admin.sock` to \
                the section `envoy`";
            notices
                .warnings
                .add(Harm::Minor, [Diagnostic::general(message)]);
            return Ok(());
        }
    };

    let has_added_layer = settings.has_layer && runtime::add_admin_layer(root)?;
    if has_added_layer {
        notices.changes.push(Diagnostic::general(
            "layered_runtime has an admin layer, which lets the restart script pause payments while your service \
             restarts",
        ).about("admin-layer"));
    }

    let has_added_power = has_added_layer || own_address.is_none();
    if has_added_power && !is_local {
        let message = "other machines may reach the admin interface, and can then stop Envoy or change its settings\n  \
            -> keep the admin interface on a loopback address, or behind a firewall";
        notices
            .warnings
            .add(Harm::ChosenRisk, [Diagnostic::general(message)]);
    }
    Ok(())
}

fn add_interface(
    address: &AdminAddress,
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), EditError> {
    let (socket, access) = match address {
        AdminAddress::Port(address) => (
            format!(
                "{{ socket_address: {{ address: \"{}\", port_value: {} }} }}",
                address.ip(),
                address.port()
            ),
            "Anyone who can reach this address can stop Envoy",
        ),
        AdminAddress::Socket(path) => (
            format!(
                "{{ pipe: {{ path: {}, mode: {SOCKET_MODE} }} }}",
                Scalar::json(path)
            ),
            "Only Envoy's user and root can use this socket",
        ),
    };

    // An `admin` without an address opens no port, and may have other settings.
    match root.get_mut("admin") {
        Some(admin) => admin.set("address", Part::parse(&socket)?.copy()),
        None => root.set("admin", Part::parse(&format!("address: {socket}\n"))?),
    }

    notices.changes.push(Diagnostic::general(format!(
        "the admin interface is at {address}, so that you can read the metrics and drain Envoy. {access}"
    )).about(format!("admin {address}")));
    Ok(())
}
