//! The addresses of Redis servers and the slots of a cluster, for the command's client and the native module's.
//!
//! Nothing here connects. The command blocks, and stops at the first failure with advice; the native module is asynchronous, and
//! reconnects.

use std::ops::RangeInclusive;

use redis::ConnectionAddr::{Tcp, TcpTls};
use redis::{ConnectionInfo, Value};

/// The number of hash slots in a cluster.
pub const SLOTS: usize = 16_384;

/// A host and a port.
pub type Endpoint = (String, u16);

/// Adjacent slots that one primary owns.
#[derive(Debug, PartialEq, Eq)]
pub struct SlotRange {
    pub slots: RangeInclusive<u16>,
    /// The host is empty if the node that replied doesn't know it.
    pub primary: Endpoint,
}

/// Returns `None` for a Unix socket.
#[must_use]
pub fn endpoint_of(info: &ConnectionInfo) -> Option<Endpoint> {
    let (Tcp(host, port) | TcpTls { host, port, .. }) = info.addr() else { return None };
    Some((host.clone(), *port))
}

/// Returns the same credentials and TLS settings for another host and port. A Unix socket keeps its path.
#[must_use]
pub fn moved_to(info: &ConnectionInfo, endpoint: Endpoint) -> ConnectionInfo {
    let mut address = info.addr().clone();
    if let Tcp(host, port) | TcpTls { host, port, .. } = &mut address {
        (*host, *port) = endpoint;
    }
    info.clone().set_addr(address)
}

/// Parses the reply to `CLUSTER SLOTS`. Returns `None` if any range is malformed.
#[must_use]
pub fn parse_slot_ranges(reply: &Value) -> Option<Vec<SlotRange>> {
    let Value::Array(ranges) = reply else { return None };
    ranges.iter().map(parse_slot_range).collect()
}

/// A range lists its primary before its replicas.
fn parse_slot_range(range: &Value) -> Option<SlotRange> {
    let [Value::Int(first), Value::Int(last), primary, ..] = range.as_sequence()? else { return None };
    let [host, Value::Int(port), ..] = primary.as_sequence()? else { return None };
    let host: Option<String> = redis::from_redis_value_ref(host).ok()?;
    Some(SlotRange {
        slots: u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?,
        primary: (host.unwrap_or_default(), u16::try_from(*port).ok()?),
    })
}

#[cfg(test)]
mod tests {
    use redis::IntoConnectionInfo as _;

    use super::*;

    fn range(first: i64, last: i64, host: Value, port: i64) -> Value {
        let replica = Value::Array(vec![text("replica"), Value::Int(1)]);
        let primary = Value::Array(vec![host, Value::Int(port), text("node id")]);
        Value::Array(vec![Value::Int(first), Value::Int(last), primary, replica])
    }

    fn text(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    #[test]
    fn a_range_has_its_primary_whose_host_may_be_unknown() {
        let reply = Value::Array(vec![range(10, 16_383, text("a"), 7000), range(0, 9, Value::Nil, 7001)]);
        let expected = vec![
            SlotRange { slots: 10..=16_383, primary: ("a".to_owned(), 7000) },
            SlotRange { slots: 0..=9, primary: (String::new(), 7001) },
        ];
        assert_eq!(parse_slot_ranges(&reply), Some(expected));
    }

    #[test]
    fn one_malformed_range_spoils_the_reply() {
        assert_eq!(parse_slot_ranges(&Value::Nil), None);
        for malformed in [
            range(-1, 9, text("a"), 7000),
            range(0, 65_536, text("a"), 7000),
            range(0, 9, text("a"), 65_536),
            range(0, 9, Value::BulkString(vec![0xff]), 7000),
            Value::Array(vec![Value::Int(0), Value::Int(9)]),
        ] {
            let reply = Value::Array(vec![range(10, 19, text("a"), 7000), malformed]);
            assert_eq!(parse_slot_ranges(&reply), None, "{reply:?}");
        }
    }

    #[test]
    fn another_endpoint_keeps_the_credentials_and_the_database() {
        let seed = "redis://user:secret@a:7000/3".into_connection_info().unwrap();
        let moved = moved_to(&seed, ("b".to_owned(), 7001));
        assert_eq!(endpoint_of(&moved), Some(("b".to_owned(), 7001)));
        let settings = moved.redis_settings();
        assert_eq!(
            (settings.username(), settings.password(), settings.db()),
            (Some("user"), Some("secret"), 3)
        );
    }

    #[test]
    fn a_unix_socket_has_no_endpoint_and_keeps_its_path() {
        let socket = "unix:///redis.sock".into_connection_info().unwrap();
        assert_eq!(endpoint_of(&socket), None);
        assert_eq!(moved_to(&socket, ("b".to_owned(), 7001)).addr(), socket.addr());
    }
}
