//! What `init --envoy` must know of a user's bootstrap, before there are rules to add to it.

use std::collections::BTreeSet;

use envoy_model::envoy::{Address, ConnectionManager};
use envoy_yaml::{File, Node};

use crate::diagnostic::Error;
use crate::{listeners, obsolete, source};

/// The facts about a bootstrap that decide the first settings.
#[derive(Debug)]
pub struct Survey {
    pub admin: Admin,
    /// Whether the runtime has a layer that the admin interface can change.
    pub has_admin_layer: bool,
    /// Every port that the file names, whether Envoy listens on it or calls it.
    pub ports: BTreeSet<u16>,
    /// The filter chains of the chosen listeners.
    pub chains: Vec<TokenChain>,
}

/// Who reaches Envoy's admin interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admin {
    Absent,
    /// It is on loopback or on a Unix socket.
    Local,
    /// Other machines may reach it.
    Exposed,
}

/// The providers with which a filter chain verifies tokens.
#[derive(Debug)]
pub struct TokenChain {
    pub line: usize,
    pub providers: Vec<TokenProvider>,
}

/// A provider of `jwt_authn`.
#[derive(Debug)]
pub struct TokenProvider {
    pub name: String,
    pub line: usize,
    /// Without one, a token may name any issuer.
    pub issuer: Option<String>,
    /// Its `payload_in_metadata`.
    pub metadata_key: Option<String>,
}

impl Survey {
    /// Reads a bootstrap. It fails as [`insert`](crate::insert) does for a wrong file or a wrong
    /// choice of `listeners`.
    pub fn from_file(file: &File, listeners: &[String]) -> Result<Self, Error> {
        let source = source::check_and_trim(file)?;
        let manifest = source.manifest()?;
        source::check_kind(&source, &manifest.kind)?;
        obsolete::check(&manifest)?;
        let managers = listeners::select(&manifest, listeners)?;

        let admin = match Address::for_admin(&manifest) {
            None => Admin::Absent,
            Some(address) if address.is_on_this_machine() => Admin::Local,
            Some(_) => Admin::Exposed,
        };

        let mut ports = BTreeSet::new();
        let text = source.text()?;
        for document in Node::parse_all(&text).unwrap_or_default() {
            collect_ports(&document, &mut ports);
        }

        let mut layers = manifest.runtime_layers.iter();
        Ok(Self {
            admin,
            has_admin_layer: layers.any(|layer| layer.get("admin_layer").is_some()),
            ports,
            chains: managers.into_iter().map(TokenChain::from_manager).collect(),
        })
    }
}

impl TokenChain {
    fn from_manager(manager: ConnectionManager<'_>) -> Self {
        let mut providers = Vec::new();

        for filter in manager.http_filters() {
            for (name, provider) in filter.jwt_providers() {
                let text = |setting| {
                    let value = provider.text_field(setting);
                    value.filter(|text| !text.is_empty()).map(str::to_owned)
                };
                providers.push(TokenProvider {
                    name: name.clone(),
                    line: provider.line,
                    issuer: text("issuer"),
                    metadata_key: text("payload_in_metadata"),
                });
            }
        }

        Self {
            line: manager.span().line,
            providers,
        }
    }
}

fn collect_ports(node: &Node, ports: &mut BTreeSet<u16>) {
    let port = node.get("port_value").and_then(Node::integer);
    ports.extend(port.and_then(|port| u16::try_from(port).ok()));

    for child in node.children() {
        collect_ports(child, ports);
    }
}
