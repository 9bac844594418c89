//! Finds the configured Redis, and connects to it.

use std::time::Duration;

use crate::endpoint::endpoint_of;
use idempotency::config::ServerConfig;
use redis::cluster::ClusterClientBuilder;
use redis::{ConnectionInfo, IntoConnectionInfo as _, RedisResult};
use tokio::time::sleep;

use crate::PATIENCE;
use crate::connection::Connection;
use crate::lookup::{Addresses, addresses_of};
use crate::node::Node;
use crate::sentinel::{Sentinels, WaitFor};

/// The polling interval for DNS and Sentinels. A replaced primary may still accept writes, which are lost.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The Redis topology.
pub enum Topology {
    Server(ConnectionInfo),
    /// The seed nodes of a cluster.
    Cluster(Vec<ConnectionInfo>),
    Primary(Sentinels),
}

impl Topology {
    /// Also returns the hosts of the URLs. An error is a message for the operator.
    pub fn of(server: &ServerConfig) -> Result<(Self, Vec<String>), String> {
        let password = server.password_env.as_deref().map(password).transpose()?;
        let infos = server.urls.iter().map(|url| connection_info(url, password.as_deref()));
        let mut infos = infos.collect::<Result<Vec<_>, _>>()?;
        let hosts = infos.iter().filter_map(endpoint_of).map(|(host, _)| host).collect();
        let topology = match &server.sentinel {
            Some(name) => Self::Primary(Sentinels::new(name.clone(), infos)),
            None if infos.len() > 1 => Self::Cluster(infos),
            None => Self::Server(infos.pop().ok_or("store.redis.url is missing")?),
        };
        Ok((topology, hosts))
    }

    /// Resolves the server and its current addresses. The cluster client discovers nodes itself.
    async fn find(&mut self, wait_for: WaitFor) -> RedisResult<(ConnectionInfo, Addresses)> {
        let server = match self {
            Self::Server(info) => info.clone(),
            Self::Primary(sentinels) => sentinels.primary(wait_for).await?,
            Self::Cluster(_) => std::future::pending().await,
        };
        let addresses = addresses_of(&server).await?;
        Ok((server, addresses))
    }

    /// Connects, and also returns the server's resolved addresses. `primaries` stand in for lost seeds.
    pub async fn connect(&mut self, primaries: Vec<ConnectionInfo>) -> RedisResult<(Connection, Addresses)> {
        if let Self::Cluster(nodes) = self {
            let builder = ClusterClientBuilder::new(nodes.iter().cloned().chain(primaries));
            let cluster =
                builder.response_timeout(PATIENCE / 2).build()?.get_async_generic_connection().await?;
            return Ok((Connection::Cluster(cluster), Addresses::new()));
        }
        let (server, addresses) = self.find(WaitFor::Responsive).await?;
        Ok((Connection::Server(Node::open(&server).await?), addresses))
    }

    /// Waits until the server loses one of these addresses. Failed lookups are ignored.
    pub async fn moved_from(&mut self, addresses: &Addresses) {
        loop {
            sleep(LOOK_AGAIN).await;
            if self.find(WaitFor::All).await.is_ok_and(|(_, now)| !now.is_superset(addresses)) {
                return;
            }
        }
    }
}

fn password(variable: &str) -> Result<String, String> {
    std::env::var(variable)
        .ok()
        .filter(|password| !password.is_empty())
        .ok_or_else(|| format!("store.redis.password_env: Envoy's environment has no password in {variable}"))
}

fn connection_info(url: &str, password: Option<&str>) -> Result<ConnectionInfo, String> {
    let info = url.into_connection_info().map_err(|error| format!("store.redis.url: {error}"))?;
    let settings = info.redis_settings().clone();
    if settings.password().is_some() {
        return Err("store.redis.url: the password belongs in the variable that password_env names".into());
    }
    let Some(password) = password else { return Ok(info) };
    Ok(info.set_redis_settings(settings.set_password(password)))
}
