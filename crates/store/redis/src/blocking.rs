//! Connections for a command that waits for each reply, and stops at the first failure instead of
//! connecting again.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ConnectionInfo, FromRedisValue, Pipeline, RedisError, RedisResult};
use tokio::runtime::Runtime;

use crate::access::Access;
use crate::context::Context;
use crate::lock;
use crate::node::Node;
use crate::sentinel::{Sentinels, WaitFor};

/// Opens connections on the calling thread.
#[derive(Clone)]
pub struct Client {
    runtime: Rc<Runtime>,
    context: Arc<Context>,
    timeout: Duration,
}

/// A connection to one server.
pub struct Connection {
    node: Node,
    client: Client,
}

impl Client {
    /// Creates a client with a runtime of its own. `timeout` limits the wait for each connection
    /// and each reply.
    pub fn new(access: &Access, timeout: Duration) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(Self {
            runtime: Rc::new(runtime),
            context: Context::new(access, 0),
            timeout,
        })
    }

    /// Asks all Sentinels, and returns the primary of the newest failover.
    pub fn find_primary(
        &self,
        name: &str,
        sentinels: &[ConnectionInfo],
    ) -> RedisResult<ConnectionInfo> {
        let mut sentinels = Sentinels::new(name.to_owned(), sentinels.to_vec(), self.timeout);
        self.runtime
            .block_on(sentinels.ask_for_primary(&self.context, WaitFor::All))
    }

    pub fn connect(&self, server: &ConnectionInfo) -> RedisResult<Connection> {
        Ok(Connection {
            node: self.wait_for(Node::open_once(&self.context, server))?,
            client: self.clone(),
        })
    }

    /// Blocks on a future for at most the client's timeout.
    fn wait_for<T>(&self, result: impl Future<Output = RedisResult<T>>) -> RedisResult<T> {
        let in_time = async { tokio::time::timeout(self.timeout, result).await };
        let result = self.runtime.block_on(in_time).map_err(io::Error::from)?;

        // A refused certificate explains more than the broken pipe that follows it.
        result.map_err(|error| match lock(&self.context.tls_refusal).take() {
            Some(refusal) => RedisError::from(refusal),
            None => error,
        })
    }
}

impl Connection {
    pub fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        self.client
            .wait_for(command.query_async(self.node.raw_connection()))
    }

    pub fn query_pipeline<T: FromRedisValue>(&mut self, commands: &Pipeline) -> RedisResult<T> {
        self.client
            .wait_for(commands.query_async(self.node.raw_connection()))
    }
}
