//! Asks Sentinels for the current primary.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use redis::{ConnectionInfo, RedisResult};
use tokio::time::timeout;

use crate::context::Context;
use crate::endpoint::{Endpoint, moved_to};
use crate::node::Node;

/// The number of a failover.
type Epoch = Option<u64>;

/// The Sentinels of one primary.
pub struct Sentinels {
    name: String,
    sentinels: Vec<Sentinel>,
    /// The latest known failover.
    epoch: Epoch,
    /// How long each may take to answer.
    patience: Duration,
}

/// Which Sentinels to wait for. The slowest may be the only one that knows of a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    All,
    /// Leaves out those that hang, if another one knows the latest known failover.
    Responsive,
}

struct Sentinel {
    /// The Sentinel's address, with the Redis settings.
    info: ConnectionInfo,
    connection: Option<Node>,
    /// It timed out while another one answered. An outage of the network marks none, so all are heard after it.
    hangs: bool,
}

impl Sentinels {
    pub fn new(name: String, infos: Vec<ConnectionInfo>, patience: Duration) -> Self {
        let sentinels = infos.into_iter().map(|info| Sentinel {
            info,
            connection: None,
            hangs: false,
        });
        Self {
            name,
            sentinels: sentinels.collect(),
            epoch: None,
            patience,
        }
    }

    /// Returns the primary of the newest failover.
    pub async fn primary(
        &mut self,
        context: &Arc<Context>,
        wait_for: WaitFor,
    ) -> RedisResult<ConnectionInfo> {
        let Self {
            name,
            sentinels,
            epoch: known,
            patience,
        } = self;
        let is_awaited = |sentinel: &Sentinel| wait_for == WaitFor::All || !sentinel.hangs;
        let (count, mut awaited) = (
            sentinels.len(),
            sentinels.iter().filter(|one| is_awaited(one)).count(),
        );
        let mut requests = FuturesUnordered::new();
        for sentinel in sentinels {
            requests.push(sentinel.primary(context, name, *patience));
        }
        let (mut replies, mut error) = (Vec::new(), io::Error::other("no Sentinel").into());
        while let Some((sentinel, reply)) = requests.next().await {
            awaited -= usize::from(is_awaited(sentinel));
            sentinel.hangs =
                reply.as_ref().is_err_and(redis::RedisError::is_timeout) && !replies.is_empty();
            match reply {
                Ok(reply) => replies.push(reply),
                Err(failure) => error = failure,
            }
            if awaited == 0 && replies.iter().any(|(epoch, _)| epoch >= known) {
                break;
            }
        }
        let have_all_answered = replies.len() == count;
        let (epoch, primary) = replies
            .into_iter()
            .max_by_key(|(epoch, _)| *epoch)
            .ok_or(error)?;
        // Recreated Sentinels restart at epoch zero, so accept a lower epoch if all of them answer.
        if epoch < *known && !have_all_answered {
            return Err(
                io::Error::other("the Sentinels that answer have missed a failover").into(),
            );
        }
        *known = epoch;
        Ok(primary)
    }
}

impl Sentinel {
    /// Returns this Sentinel's failover epoch and primary.
    async fn primary(
        &mut self,
        context: &Arc<Context>,
        name: &str,
        patience: Duration,
    ) -> (&mut Self, RedisResult<(Epoch, ConnectionInfo)>) {
        let reply = timeout(patience, self.request(context, name)).await;
        (
            self,
            reply.unwrap_or_else(|late| Err(io::Error::from(late).into())),
        )
    }

    async fn request(
        &mut self,
        context: &Arc<Context>,
        name: &str,
    ) -> RedisResult<(Epoch, ConnectionInfo)> {
        // During a failover only the second reply has the new address.
        let mut commands = redis::pipe();
        commands.cmd("SENTINEL").arg("MASTER").arg(name);
        commands
            .cmd("SENTINEL")
            .arg("GET-MASTER-ADDR-BY-NAME")
            .arg(name);
        let mut connection = self.take_connection(context).await?;
        let (state, primary): (HashMap<String, String>, Endpoint) =
            commands.query_async(&mut connection).await?;
        self.connection = Some(connection);
        let epoch = state
            .get("config-epoch")
            .and_then(|epoch| epoch.parse().ok());
        Ok((epoch, moved_to(&self.info, primary)))
    }

    /// A Sentinel uses the Redis password or none, and has no databases.
    async fn take_connection(&mut self, context: &Arc<Context>) -> RedisResult<Node> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let with = |settings| self.info.clone().set_redis_settings(settings);
        let mut open = Node::open(context, &with(Default::default())).await?;
        match redis::cmd("PING").exec_async(&mut open).await {
            Ok(()) => Ok(open),
            Err(_) => {
                Node::open(context, &with(self.info.redis_settings().clone().set_db(0))).await
            }
        }
    }
}
