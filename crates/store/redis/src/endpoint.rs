//! The addresses of Redis servers, and the slots of a cluster.

use std::ops::RangeInclusive;

use redis::ConnectionAddr::{Tcp, TcpTls, Unix};
use redis::{ConnectionInfo, Value};

/// The number of hash slots in a cluster.
pub const SLOTS: usize = 16_384;

/// A host and a port.
pub type Endpoint = (String, u16);

/// The nodes of a cluster that have the same slots.
#[derive(Debug, Clone)]
pub struct Shard {
    pub primary: ConnectionInfo,
    pub replicas: Vec<Endpoint>,
    pub slots: Vec<RangeInclusive<u16>>,
}

/// Returns a server's host and port, or `None` for a Unix socket.
#[must_use]
pub fn endpoint_of(info: &ConnectionInfo) -> Option<Endpoint> {
    let (Tcp(host, port) | TcpTls { host, port, .. }) = info.addr() else {
        return None;
    };
    Some((host.clone(), *port))
}

/// Returns the same credentials and TLS settings for a server that `info` has announced. An empty
/// host is that of `info`.
#[must_use]
pub fn moved_to(info: &ConnectionInfo, (new_host, new_port): Endpoint) -> ConnectionInfo {
    let mut address = info.addr().clone();
    if let Tcp(host, port) | TcpTls { host, port, .. } = &mut address {
        if !new_host.is_empty() {
            *host = new_host;
        }
        *port = new_port;
    } else if let Unix(_) = address {
        address = Tcp(new_host, new_port);
    }
    info.clone().set_addr(address)
}

/// Parses the reply of `seed` to `CLUSTER SLOTS`. Returns `None` if any range is malformed.
///
/// The shards are in the order of their first slots, which a failover doesn't change.
#[must_use]
pub fn parse_shards(reply: &Value, seed: &ConnectionInfo) -> Option<Vec<Shard>> {
    let Value::Array(ranges) = reply else {
        return None;
    };

    let mut ranges = ranges
        .iter()
        .map(|range| parse_range(range, seed))
        .collect::<Option<Vec<_>>>()?;
    ranges.sort_by_key(|range| range.slots.first().map(|slots| *slots.start()));

    let mut shards = Vec::<Shard>::new();
    for range in ranges {
        match shards
            .iter_mut()
            .find(|shard| shard.primary.addr() == range.primary.addr())
        {
            Some(shard) => shard.slots.extend(range.slots),
            None => shards.push(range),
        }
    }
    Some(shards)
}

/// Parses one range of `CLUSTER SLOTS`, as a shard that has only those slots.
fn parse_range(range: &Value, seed: &ConnectionInfo) -> Option<Shard> {
    let [Value::Int(first), Value::Int(last), primary, replicas @ ..] = range.as_sequence()? else {
        return None;
    };
    Some(Shard {
        primary: moved_to(seed, parse_node(primary)?),
        replicas: replicas.iter().filter_map(parse_node).collect(),
        slots: vec![u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?],
    })
}

/// Parses a node's host and port. The host is empty if the node that replied doesn't know it.
fn parse_node(node: &Value) -> Option<Endpoint> {
    let [host, Value::Int(port), ..] = node.as_sequence()? else {
        return None;
    };
    let host: Option<String> = redis::from_redis_value_ref(host).ok()?;
    Some((host.unwrap_or_default(), u16::try_from(*port).ok()?))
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

    fn seed() -> ConnectionInfo {
        "redis://seed:6379".into_connection_info().unwrap()
    }

    #[test]
    fn shards_are_in_the_order_of_their_slots_and_an_unknown_host_is_the_seeds() {
        let ranges = vec![
            range(10, 19, text("a"), 7000),
            range(20, 16_383, Value::Nil, 7001),
            range(0, 9, Value::Nil, 7001),
        ];
        let shards = parse_shards(&Value::Array(ranges), &seed()).unwrap();
        let found: Vec<_> = shards
            .iter()
            .map(|shard| (shard.primary.addr().to_string(), shard.slots.clone()))
            .collect();
        assert_eq!(
            found,
            [
                ("seed:7001".to_owned(), vec![0..=9, 20..=16_383]),
                ("a:7000".to_owned(), vec![10..=19])
            ]
        );
        assert_eq!(shards[0].replicas, [("replica".to_owned(), 1)]);
    }

    #[test]
    fn one_malformed_range_spoils_the_reply() {
        assert!(parse_shards(&Value::Nil, &seed()).is_none());
        for malformed in [
            range(-1, 9, text("a"), 7000),
            range(0, 65_536, text("a"), 7000),
            range(0, 9, text("a"), 65_536),
            range(0, 9, Value::BulkString(vec![0xff]), 7000),
            Value::Array(vec![Value::Int(0), Value::Int(9)]),
        ] {
            let reply = Value::Array(vec![range(10, 19, text("a"), 7000), malformed]);
            assert!(parse_shards(&reply, &seed()).is_none(), "{reply:?}");
        }
    }

    #[test]
    fn another_endpoint_keeps_the_credentials_and_the_database() {
        let seed = "redis://user:secret@a:7000/3"
            .into_connection_info()
            .unwrap();
        let moved = moved_to(&seed, ("b".to_owned(), 7001));
        assert_eq!(endpoint_of(&moved), Some(("b".to_owned(), 7001)));
        let settings = moved.redis_settings();
        assert_eq!(
            (settings.username(), settings.password(), settings.db()),
            (Some("user"), Some("secret"), 3)
        );
    }

    #[test]
    fn a_unix_socket_has_no_endpoint_and_what_it_announces_is_reached_by_tcp() {
        let socket = "unix:///redis.sock".into_connection_info().unwrap();
        assert_eq!(endpoint_of(&socket), None);
        assert_eq!(
            moved_to(&socket, ("b".to_owned(), 7001)).addr(),
            &Tcp("b".to_owned(), 7001)
        );
    }
}
