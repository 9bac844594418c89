//! Envoy's `redis_proxy`, and the credentials that it sends.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use envoy_yaml::Node;

use super::Field;

view! {
    /// The configuration of the network filter.
    RedisProxy
}

view! {
    /// A value that is inline, in a file or in an environment variable.
    DataSource
}

impl<'m> RedisProxy<'m> {
    pub fn op_timeout_seconds(self) -> Field<Option<f64>> {
        self.setting("op_timeout").read(Node::seconds)
    }

    /// The proxy holds commands back until it has this many bytes.
    pub fn flush_bytes(self) -> Field<Option<u64>> {
        self.setting("max_buffer_size_before_flush")
            .read(Node::integer)
    }

    /// The proxy holds commands back for at most this long.
    pub fn flush_seconds(self) -> Field<Option<f64>> {
        self.setting("buffer_flush_timeout").read(Node::seconds)
    }

    pub fn catch_all_cluster(self) -> Field<Option<&'m str>> {
        match self.0.get("prefix_routes") {
            Some(routes) => catch_all_cluster(routes),
            None => Field {
                name: "cluster",
                value: None,
                span: self.span(),
            },
        }
    }

    fn setting(self, name: &'static str) -> Field<Option<&'m Node>> {
        Field::new(self.0, &["settings", name])
    }
}

impl<'m> DataSource<'m> {
    pub fn filename(self) -> Option<&'m str> {
        self.0.text_field("filename")
    }

    pub fn environment_variable(self) -> Option<&'m str> {
        self.0.text_field("environment_variable")
    }

    pub fn inline_content(self) -> Option<Vec<u8>> {
        if let Some(text) = self.0.text_field("inline_string") {
            return Some(text.as_bytes().to_vec());
        }

        let encoded = self.0.text_field("inline_bytes")?;
        BASE64_STANDARD.decode(encoded).ok()
    }
}

pub(super) fn catch_all_cluster(prefix_routes: &Node) -> Field<Option<&str>> {
    Field::new(prefix_routes, &["catch_all_route", "cluster"]).read(Node::text)
}

/// The credentials in a cluster's `RedisProtocolOptions`: for all endpoints, and for single ones.
pub(super) fn credentials(options: &Node) -> impl Iterator<Item = (&'static str, DataSource<'_>)> {
    std::iter::once(options)
        .chain(options.list("credentials"))
        .flat_map(|holder| {
            let names = ["auth_username", "auth_password"].into_iter();
            names.filter_map(|name| Some((name, DataSource(holder.get(name)?))))
        })
}
