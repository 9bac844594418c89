//! A connection to a single server or to a whole cluster, behind one interface.

use futures_util::future::select_ok;
use redis::aio::ConnectionLike as _;
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, RedisResult, Value};
use tokio::time::timeout;

use crate::CONNECT_TIMEOUT;
use crate::primary::Primary;

/// How many scripts [`Connection::is_alive`] sends at once.
const LIVENESS_PROBES: usize = 8;

/// A connection that many commands share.
#[derive(Clone)]
pub enum Connection {
    Server(Primary),
    Cluster(ClusterConnection<Primary>),
}

impl Connection {
    pub async fn query(&mut self, command: &Cmd) -> RedisResult<Value> {
        let reply = match self {
            Self::Server(server) => server.req_packed_command(command).await,
            Self::Cluster(cluster) => cluster.req_packed_command(command).await,
        };
        reply.and_then(Value::extract_error)
    }

    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Server(server) if server.node.is_closed())
    }

    /// Waits until a single server's connection has closed. The cluster client reopens its
    /// connections itself.
    pub async fn closed(&self) {
        match self {
            Self::Server(server) => server.node.closed().await,
            Self::Cluster(_) => std::future::pending().await,
        }
    }

    /// Whether any node runs a script. One without keys goes to a random node.
    pub async fn is_alive(&self) -> bool {
        let probe = async || {
            self.clone()
                .query(redis::cmd("EVAL").arg("return 1").arg(0))
                .await
        };
        let probes = (0..LIVENESS_PROBES).map(|_| Box::pin(probe()));

        let first_success = timeout(CONNECT_TIMEOUT / 2, select_ok(probes)).await;
        matches!(first_success, Ok(Ok(_)))
    }
}
