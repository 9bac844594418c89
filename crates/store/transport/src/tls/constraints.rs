//! Checks a common name against the name constraints of a chain. webpki checks only alternative
//! names.

use std::net::IpAddr;

use rustls::pki_types::TrustAnchor;
use webpki::{Error, VerifiedPath, anchor_from_trusted_cert};
use x509_cert::der::Tag;
use x509_cert::der::asn1::AnyRef;
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::ext::pkix::name::GeneralName;

/// Fails unless each CA of the chain permits `host`, which is a DNS name or an IP address.
pub fn check_chain(chain: &VerifiedPath<'_>, host: &str) -> Result<(), Error> {
    for certificate in chain.intermediate_certificates() {
        // Only as an anchor does webpki show a certificate's constraints.
        check_ca(&anchor_from_trusted_cert(&certificate.der())?, host)?;
    }

    check_ca(chain.anchor(), host)
}

fn check_ca(ca: &TrustAnchor<'_>, host: &str) -> Result<(), Error> {
    let Some(content) = &ca.name_constraints else {
        return Ok(());
    };
    let constraints: NameConstraints = AnyRef::new(Tag::Sequence, content)
        .and_then(AnyRef::decode_as)
        .map_err(|_| Error::MalformedNameConstraint)?;

    // As in OpenSSL, a common name counts as a DNS name even if it spells an address.
    let is_name_permitted = permits(&constraints, |base| matches_name(base, host));
    let is_address_permitted = match host.parse() {
        Ok(address) => permits(&constraints, |base| matches_address(base, address)),
        Err(_) => true,
    };

    if is_name_permitted && is_address_permitted {
        Ok(())
    } else {
        Err(Error::NameConstraintViolation)
    }
}

/// Returns whether no excluded subtree matches, and a permitted one does if there is any. `matches`
/// returns `None` for a subtree of another kind of name, which doesn't count.
fn permits(constraints: &NameConstraints, matches: impl Fn(&GeneralName) -> Option<bool>) -> bool {
    let mut excluded = constraints.excluded_subtrees.iter().flatten();
    if excluded.any(|subtree| matches(&subtree.base) == Some(true)) {
        return false;
    }

    let permitted = constraints.permitted_subtrees.iter().flatten();
    let results: Vec<bool> = permitted
        .filter_map(|subtree| matches(&subtree.base))
        .collect();
    results.is_empty() || results.contains(&true)
}

/// Returns whether `host` is in a domain. With a leading dot, the domain covers only its
/// subdomains.
fn matches_name(base: &GeneralName, host: &str) -> Option<bool> {
    let GeneralName::DnsName(domain) = base else {
        return None;
    };
    let domain = domain.as_str().to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();

    if domain.is_empty() || domain.starts_with('.') {
        return Some(host.ends_with(&domain));
    }
    Some(host == domain || host.ends_with(&format!(".{domain}")))
}

/// Returns whether `address` is in a range, whose bytes are a network followed by its mask.
fn matches_address(base: &GeneralName, address: IpAddr) -> Option<bool> {
    let GeneralName::IpAddress(range) = base else {
        return None;
    };
    let address = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };

    let range = range.as_bytes();
    if range.len() != 2 * address.len() {
        return Some(false);
    }

    let (network, mask) = range.split_at(address.len());
    let mut bytes = address.iter().zip(network).zip(mask);
    Some(bytes.all(|((address, network), mask)| address & mask == network & mask))
}
