//! Parses a request's authority for comparison (RFC 9110 section 4.2.3), ignoring host case, the
//! default port and a trailing dot.

/// Where a request is sent (RFC 3986 section 3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Authority<'a> {
    /// Whether a service could parse a different host: the authority has userinfo (RFC 9110 section
    /// 4.2.4), joined Host headers or a stray colon.
    pub is_ambiguous: bool,
    /// The host as sent, without a trailing dot.
    pub host: &'a [u8],
    /// The port, or the scheme's default. Empty if neither is known.
    pub port: &'a [u8],
    default_port: &'static [u8],
}

impl<'a> Authority<'a> {
    /// Parses `:authority`; `scheme` determines the default port. Of an ambiguous authority, the
    /// host is what follows the last `@`.
    #[must_use]
    pub fn parse(authority: &'a [u8], scheme: &[u8]) -> Self {
        let default_port: &[u8] = if scheme.eq_ignore_ascii_case(b"https") {
            b"443"
        } else if scheme.eq_ignore_ascii_case(b"http") {
            b"80"
        } else {
            b""
        };

        let (host, port) = split_port(authority);
        let is_ipv6_literal = host.ends_with(b"]");
        let is_ambiguous = host.iter().any(|byte| match byte {
            b':' => !is_ipv6_literal,
            byte => matches!(byte, b'@' | b',' | b'/' | b'\\' | b'?' | b'#' | b'%' | b' '),
        });
        let (host, port) = if is_ambiguous {
            let after_userinfo = authority.rsplit(|byte| *byte == b'@').next();
            split_port(after_userinfo.unwrap_or_default())
        } else {
            (host, port)
        };

        Self {
            is_ambiguous,
            host: host.strip_suffix(b".").unwrap_or(host),
            port: port.filter(|port| !port.is_empty()).unwrap_or(default_port),
            default_port,
        }
    }

    /// Whether the request could reach any host, because its authority is ambiguous or empty. A
    /// service uses its default host for a request that names none.
    pub(crate) const fn may_be_any(&self) -> bool {
        self.is_ambiguous || self.host.is_empty()
    }

    /// Returns the lower-case host, plus the port unless it is the default.
    #[must_use]
    pub fn normalized(&self) -> Vec<u8> {
        let mut text = self.host.to_ascii_lowercase();
        if self.port != self.default_port {
            text.push(b':');
            text.extend_from_slice(self.port);
        }
        text
    }
}

/// Splits an authority into host and port, and strips the port's leading zeros. Colons inside an
/// IPv6 literal are not separators.
#[doc(hidden)]
#[must_use]
pub fn split_port(authority: &[u8]) -> (&[u8], Option<&[u8]>) {
    let digit_count = authority
        .iter()
        .rev()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let split = authority
        .len()
        .checked_sub(digit_count)
        .and_then(|end| authority.split_at_checked(end));
    let Some((rest, port)) = split else {
        return (authority, None);
    };

    match rest.strip_suffix(b":") {
        Some(host) if host.ends_with(b"]") || !host.contains(&b':') => {
            let zeros = port.iter().take_while(|byte| **byte == b'0').count();
            (host, port.get(zeros..))
        }
        Some(_) | None => (authority, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn spellings_of_one_authority_are_one() {
        for (scheme, authority, normalized) in [
            ("http", "A.Example", "a.example"),
            ("http", "a.example:80", "a.example"),
            ("http", "a.example:", "a.example"),
            ("http", "a.example.", "a.example"),
            ("http", "a.example.:080", "a.example"),
            ("http", "a.example:443", "a.example:443"),
            ("HTTPS", "a.example:443", "a.example"),
            ("https", "a.example:80", "a.example:80"),
            ("", "a.example:80", "a.example:80"),
            ("http", "[::1]:80", "[::1]"),
            ("http", "[::1]", "[::1]"),
            ("http", "u:p@a.example:80", "a.example"),
            ("http", "a.example,b.example", "a.example,b.example"),
            ("http", "", ""),
        ] {
            let parsed = Authority::parse(authority.as_bytes(), scheme.as_bytes());
            assert_eq!(
                parsed.normalized(),
                normalized.as_bytes(),
                "{scheme} {authority}"
            );
            assert_eq!(parsed.is_ambiguous, authority.contains(['@', ',']));
        }

        for authority in [
            "a.example:x",
            "a.example:80:80",
            "a%2eexample",
            "a.example/b",
            "[::1]:x",
        ] {
            assert!(
                Authority::parse(authority.as_bytes(), b"http").is_ambiguous,
                "{authority}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_port_is_the_digits_after_the_last_colon(host in "[a-z.]{1,8}|\\[[0-9a-f:]{1,8}\\]", port in "[0-9]{0,5}") {
            let authority = format!("{host}:{port}");
            let port = port.trim_start_matches('0').as_bytes();
            prop_assert_eq!(split_port(authority.as_bytes()), (host.as_bytes(), Some(port)));
            prop_assert_eq!(split_port(host.as_bytes()), (host.as_bytes(), None));
        }
    }
}
