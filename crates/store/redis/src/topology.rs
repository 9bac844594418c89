//! Finds the configured Redis, and connects to it.

use std::sync::Arc;

use redis::cluster::ClusterClientBuilder;
use redis::{ConnectionInfo, RedisResult};
use tokio::time::sleep;

use crate::access::{Access, Role};
use crate::connection::Connection;
use crate::context::Context;
use crate::lookup::Addresses;
use crate::node::Node;
use crate::primary::Primary;
use crate::sentinel::{Sentinels, WaitFor};
use crate::{CONNECT_TIMEOUT, POLL_INTERVAL};

/// The Redis topology.
pub enum Topology {
    Server(ConnectionInfo),
    /// The seed nodes of a cluster.
    Cluster(Vec<ConnectionInfo>),
    /// One primary, which these Sentinels name.
    Sentinels(Sentinels),
}

impl Topology {
    /// Chooses the topology for the configured role. Returns `None` without an address.
    pub fn from_access(access: &Access) -> Option<Self> {
        let first = access.servers.first()?;
        Some(match &access.role {
            Role::Server => Self::Server(first.clone()),
            Role::ClusterNodes => Self::Cluster(access.servers.clone()),
            Role::Sentinels(name) => Self::Sentinels(Sentinels::new(
                name.clone(),
                access.servers.clone(),
                CONNECT_TIMEOUT / 2,
            )),
        })
    }

    /// Finds the server and resolves its current addresses. Never returns for a cluster, whose
    /// client discovers nodes itself.
    async fn find(
        &mut self,
        context: &Arc<Context>,
        wait_for: WaitFor,
    ) -> RedisResult<(ConnectionInfo, Addresses)> {
        let server = match self {
            Self::Server(info) => info.clone(),
            Self::Sentinels(sentinels) => sentinels.ask_for_primary(context, wait_for).await?,
            Self::Cluster(_) => std::future::pending().await,
        };
        let addresses = context.resolver.resolve(&server).await?;
        Ok((server, addresses))
    }

    /// Connects, and also returns the server's resolved addresses. A cluster's known `primaries`
    /// serve as further seeds, in case the configured ones are gone.
    pub async fn connect(
        &mut self,
        context: &Arc<Context>,
        primaries: Vec<ConnectionInfo>,
    ) -> RedisResult<(Connection, Addresses)> {
        if let Self::Cluster(nodes) = self {
            let builder = ClusterClientBuilder::new(nodes.iter().cloned().chain(primaries));
            let cluster = builder
                .response_timeout(CONNECT_TIMEOUT / 2)
                .build()?
                .get_async_generic_connection()
                .await?;
            return Ok((Connection::Cluster(cluster), Addresses::new()));
        }

        let (server, addresses) = self.find(context, WaitFor::Responsive).await?;
        let node = Node::open(context, &server).await?;
        let primary = Primary::new(context, node, server);
        Ok((Connection::Server(primary), addresses))
    }

    /// Waits until the server loses one of these addresses. Failed lookups are ignored.
    pub async fn wait_until_moved(&mut self, context: &Arc<Context>, addresses: &Addresses) {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok((_, current)) = self.find(context, WaitFor::All).await
                && !current.is_superset(addresses)
            {
                return;
            }
        }
    }
}
