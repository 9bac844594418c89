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
    /// How long each Sentinel may take to answer.
    time_limit: Duration,
}

/// Which Sentinels to wait for. The slowest may be the only one that knows of a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    All,
    /// Leaves out the Sentinels that hang, if another one knows the latest known failover.
    Responsive,
}

/// What one Sentinel knows about the primary.
struct KnownPrimary {
    epoch: Epoch,
    primary: ConnectionInfo,
}

struct Sentinel {
    /// The Sentinel's address, with the Redis settings.
    info: ConnectionInfo,
    connection: Option<Node>,
    /// This Sentinel timed out while another one answered. An outage of the network marks none, so
    /// all are heard after it.
    hangs: bool,
}

impl Sentinels {
    pub fn new(name: String, infos: Vec<ConnectionInfo>, time_limit: Duration) -> Self {
        let sentinels = infos.into_iter().map(|info| Sentinel {
            info,
            connection: None,
            hangs: false,
        });
        Self {
            name,
            sentinels: sentinels.collect(),
            epoch: None,
            time_limit,
        }
    }

    /// Asks all Sentinels at once, and returns the primary of the newest failover that they report.
    /// Fails if none answers, or if some are silent and the others have missed a known failover.
    pub async fn ask_for_primary(
        &mut self,
        context: &Arc<Context>,
        wait_for: WaitFor,
    ) -> RedisResult<ConnectionInfo> {
        let Self {
            name,
            sentinels,
            epoch: known_epoch,
            time_limit,
        } = self;
        let is_awaited = |sentinel: &Sentinel| wait_for == WaitFor::All || !sentinel.hangs;
        let count = sentinels.len();
        let mut awaited = sentinels
            .iter()
            .filter(|sentinel| is_awaited(sentinel))
            .count();

        let mut requests = FuturesUnordered::new();
        for sentinel in sentinels {
            requests.push(sentinel.ask_for_primary(context, name, *time_limit));
        }

        let mut reports = Vec::<KnownPrimary>::new();
        let mut last_error = io::Error::other("no Sentinel").into();
        while let Some((sentinel, reply)) = requests.next().await {
            if is_awaited(sentinel) {
                awaited -= 1;
            }
            let has_timed_out = reply.as_ref().is_err_and(redis::RedisError::is_timeout);
            sentinel.hangs = has_timed_out && !reports.is_empty();

            match reply {
                Ok(report) => reports.push(report),
                Err(error) => last_error = error,
            }
            if awaited == 0 && reports.iter().any(|report| report.epoch >= *known_epoch) {
                break;
            }
        }

        let have_all_answered = reports.len() == count;
        let newest = reports.into_iter().max_by_key(|report| report.epoch);
        let KnownPrimary { epoch, primary } = newest.ok_or(last_error)?;

        // Recreated Sentinels restart at epoch zero, so accept a lower epoch if all of them answer.
        if epoch < *known_epoch && !have_all_answered {
            return Err(
                io::Error::other("the Sentinels that answer have missed a failover").into(),
            );
        }

        *known_epoch = epoch;
        Ok(primary)
    }
}

impl Sentinel {
    /// Asks this Sentinel for its failover epoch and primary, within `time_limit`. Also returns the
    /// Sentinel itself, so that the caller of many at once knows whose reply it is.
    async fn ask_for_primary(
        &mut self,
        context: &Arc<Context>,
        name: &str,
        time_limit: Duration,
    ) -> (&mut Self, RedisResult<KnownPrimary>) {
        let reply = timeout(time_limit, self.request(context, name)).await;
        let reply = reply.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()));
        (self, reply)
    }

    /// Queries the epoch and the primary's address. The connection is kept only after a success.
    async fn request(&mut self, context: &Arc<Context>, name: &str) -> RedisResult<KnownPrimary> {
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
        Ok(KnownPrimary {
            epoch,
            primary: moved_to(&self.info, primary),
        })
    }

    /// Takes the kept connection, or opens one: first without a login, and with one if `PING`
    /// fails. A Sentinel uses the Redis password or none, and has no databases.
    async fn take_connection(&mut self, context: &Arc<Context>) -> RedisResult<Node> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }

        let without_login = self.info.clone().set_redis_settings(Default::default());
        let mut connection = Node::open(context, &without_login).await?;
        if redis::cmd("PING").exec_async(&mut connection).await.is_ok() {
            return Ok(connection);
        }

        let settings = self.info.redis_settings().clone().set_db(0);
        let with_login = self.info.clone().set_redis_settings(settings);
        Node::open(context, &with_login).await
    }
}
