//! The Redis client thread, shared by all workers of a configuration.
//!
//! The library encodes commands, retries them and interprets replies. This module only transports them. A separate task
//! connects at startup and then at most every [`PAUSE`], so a waiting command can time out.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use futures_util::future::{FutureExt as _, TryFutureExt as _, join_all, select_ok};
use idempotency::config::ServerConfig;
use idempotency::store::redis::resp::{push_bulk, push_length};
use idempotency::store::redis::slot::slot_of;
use redis::ConnectionAddr::{Tcp, TcpTls};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::{ClusterConnection, Connect};
use redis::io::tcp::TcpSettings;
use redis::{
    Arg, AsyncConnectionConfig, Client, Cmd, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisFuture,
    RedisResult, Value,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

/// The connect timeout, including server discovery.
const PATIENCE: Duration = Duration::from_secs(2);
/// The minimum interval between connection attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// The polling interval for DNS and Sentinels. A replaced primary may still accept writes, which are lost.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// The most connections to a cluster. Each serves one shard if possible, since a hung shard blocks the whole connection.
const CLUSTER_LINES: usize = 16;
const SLOTS: usize = 16_384;

/// Receives the RESP reply, or `None` if none arrived in time.
pub type OnReply = Box<dyn FnOnce(Option<Vec<u8>>) + Send>;
type Addresses = BTreeSet<SocketAddr>;
type Endpoint = (String, u16);
type Lookup = watch::Receiver<Option<Result<Addresses, String>>>;

/// A pending command. Its callback always runs.
struct Order {
    command: Cmd,
    slot: u16,
    timeout: Duration,
    reply: Option<Vec<u8>>,
    on_reply: Option<OnReply>,
}

impl Drop for Order {
    fn drop(&mut self) {
        if let Some(on_reply) = self.on_reply.take() {
            on_reply(self.reply.take());
        }
    }
}

/// A handle to the Redis thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub struct Redis {
    orders: UnboundedSender<Order>,
    shards: Shards,
}

impl Redis {
    /// Starts the thread, which connects. An error is a message for the operator.
    pub fn open(server: &ServerConfig) -> Result<Self, String> {
        // This fails harmlessly for a second configuration.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let place = Place::of(server)?;
        let (orders, inbox) = unbounded_channel();
        let shards = Shards::default();
        let serve = serve(place, inbox, shards.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let thread = thread::Builder::new().name("idempotency-redis".to_owned());
        let thread = runtime.and_then(|runtime| thread.spawn(move || runtime.block_on(serve)));
        thread.map_err(|error| format!("no thread for Redis: {error}"))?;
        Ok(Self { orders, shards })
    }

    /// Returns 0 for a single server, and until the cluster's slots are known.
    pub fn shard_of(&self, slot: u16) -> usize {
        self.shards.of(slot)
    }

    pub fn send(&self, words: &[impl AsRef<[u8]>], timeout: Duration, on_reply: OnReply) {
        let mut command = Cmd::with_capacity(words.len(), words.iter().map(|word| word.as_ref().len()).sum());
        for word in words {
            command.arg(word.as_ref());
        }
        // A script's key is its fourth word.
        let slot = words.get(3).map_or(0, |key| slot_of(key.as_ref()));
        // If the thread has exited, dropping the order runs its callback.
        let _ = self.orders.send(Order { command, slot, timeout, reply: None, on_reply: Some(on_reply) });
    }
}

/// The Redis topology.
enum Place {
    Server(ConnectionInfo),
    /// The seed nodes of a cluster.
    Cluster(Vec<ConnectionInfo>),
    /// The primary's name, its Sentinels, and the latest known failover epoch.
    Primary(String, Vec<Sentinel>, Option<u64>),
}

impl Place {
    fn of(server: &ServerConfig) -> Result<Self, String> {
        let password = server.password_env.as_deref().map(password).transpose()?;
        let infos = server.urls.iter().map(|url| connection_info(url, password.as_deref()));
        let mut infos = infos.collect::<Result<Vec<_>, _>>()?;
        let sentinel = |info| Sentinel { info, connection: None };
        Ok(match &server.sentinel {
            Some(name) => Self::Primary(name.clone(), infos.into_iter().map(sentinel).collect(), None),
            None if infos.len() > 1 => Self::Cluster(infos),
            None => Self::Server(infos.pop().ok_or("store.redis.url is missing")?),
        })
    }

    /// Resolves the server and its current addresses. The cluster client discovers nodes itself.
    async fn find(&mut self) -> RedisResult<(ConnectionInfo, Addresses)> {
        let server = match self {
            Self::Server(info) => info.clone(),
            Self::Primary(name, sentinels, known) => {
                // Wait for all of them: only the slowest may know of a failover.
                let said = join_all(sentinels.iter_mut().map(|sentinel| sentinel.primary(name))).await;
                let have_all_answered = said.iter().all(Result::is_ok);
                let newest = said.into_iter().max_by_key(|said| said.as_ref().ok().map(|(epoch, _)| *epoch));
                let (epoch, primary) = newest.ok_or_else(|| io::Error::other("no Sentinel"))??;
                // Recreated Sentinels restart at epoch zero, so accept a lower epoch if all of them answer.
                if epoch < *known && !have_all_answered {
                    return Err(io::Error::other("the Sentinels that answer have missed a failover").into());
                }
                *known = epoch;
                primary
            }
            Self::Cluster(_) => std::future::pending().await,
        };
        let mut addresses = BTreeSet::new();
        if let Tcp(host, port) | TcpTls { host, port, .. } = server.addr() {
            addresses = look_up((host.clone(), *port)).await?;
        }
        Ok((server, addresses))
    }

    /// Connects, and also returns the server's resolved addresses. `primaries` stand in for lost seeds.
    async fn connect(&mut self, primaries: Vec<ConnectionInfo>) -> RedisResult<(Connection, Addresses)> {
        if let Self::Cluster(nodes) = self {
            let builder = ClusterClientBuilder::new(nodes.iter().cloned().chain(primaries));
            let builder = builder.tcp_settings(no_delay()).connection_timeout(PATIENCE / 2);
            let builder = builder.async_dns_resolver(Resolver).response_timeout(PATIENCE / 2);
            let cluster = builder.build()?.get_async_generic_connection().await?;
            return Ok((Connection::Cluster(cluster), BTreeSet::new()));
        }
        let (server, addresses) = self.find().await?;
        Ok((Connection::Server(connect_to(server).await?), addresses))
    }

    /// Waits until the server loses one of these addresses. Failed lookups are ignored.
    async fn moved_from(&mut self, addresses: &Addresses) {
        loop {
            sleep(LOOK_AGAIN).await;
            if self.find().await.is_ok_and(|(_, now)| !now.is_superset(addresses)) {
                return;
            }
        }
    }
}

/// Resolves a name. A lookup may take longer than a connection attempt, so later attempts share it. Its result is kept for as long as
/// it took, at most [`PATIENCE`].
async fn look_up(endpoint: Endpoint) -> io::Result<Addresses> {
    thread_local!(static LOOKUPS: RefCell<HashMap<Endpoint, Lookup>> = RefCell::default());
    let start = |endpoint: &Endpoint| {
        let (endpoint, began, (result, lookup)) = (endpoint.clone(), Instant::now(), watch::channel(None));
        tokio::spawn(async move {
            let found = tokio::net::lookup_host(&endpoint).await.map(Iterator::collect);
            let life = if found.is_ok() { began.elapsed().min(PATIENCE) } else { Duration::ZERO };
            result.send_replace(Some(found.map_err(|error| error.to_string())));
            sleep(life).await;
            LOOKUPS.with_borrow_mut(|all| all.remove(&endpoint));
        });
        lookup
    };
    let mut lookup = LOOKUPS.with_borrow_mut(|all| all.entry(endpoint).or_insert_with_key(start).clone());
    let found = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?;
    found.clone().transpose().map(Option::unwrap_or_default).map_err(io::Error::other)
}

/// Lets the client use [`look_up`].
struct Resolver;
type Resolved<'a> = RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>>;

impl redis::io::AsyncDNSResolver for Resolver {
    fn resolve<'a, 'b: 'a>(&'a self, host: &'b str, port: u16) -> Resolved<'a> {
        Box::pin(async move { Ok(Box::new(look_up((host.to_owned(), port)).await?.into_iter()) as Box<_>) })
    }
}

/// A connection to a cluster node that delays its failures, because the cluster client retries without a pause.
#[derive(Clone)]
struct Node(MultiplexedConnection);

/// Delays an error. The delay is short, because the cluster client sends no commands during it.
async fn fail_slowly<T>(result: RedisResult<T>) -> RedisResult<T> {
    if result.is_err() {
        sleep(PAUSE / 5).await;
    }
    result
}

impl Connect for Node {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(MultiplexedConnection::connect_with_config(info, config).map_ok(Self).then(fail_slowly))
    }
}

impl ConnectionLike for Node {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let reply = self.0.req_packed_command(command);
        // The client itself asks for the slots, and a reply without any is a failure too.
        if !matches!(command.args_iter().next(), Some(Arg::Simple(b"CLUSTER"))) {
            return reply;
        }
        let check = |reply: RedisResult<Value>| {
            let ranges = Some(reply?.extract_error()?).filter(|ranges| *ranges != Value::Array(Vec::new()));
            ranges.ok_or_else(|| io::Error::other("the cluster has no slots").into())
        };
        Box::pin(reply.map(check).then(fail_slowly))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        all: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(all, skip, count)
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// The caller sets the timeout.
async fn connect_to(server: ConnectionInfo) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let client = Client::open(server.set_tcp_settings(no_delay()))?;
    client.get_multiplexed_async_connection_with_config(&config.set_dns_resolver(Resolver)).await
}

/// With Nagle's algorithm, a command would wait for the reply to the one before it.
fn no_delay() -> TcpSettings {
    TcpSettings::default().set_nodelay(true)
}

/// Returns the same settings for another host and port.
fn moved_to(info: &ConnectionInfo, place: Endpoint) -> ConnectionInfo {
    let mut address = info.addr().clone();
    if let Tcp(host, port) | TcpTls { host, port, .. } = &mut address {
        (*host, *port) = place;
    }
    info.clone().set_addr(address)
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

struct Sentinel {
    /// The Sentinel's address, with the Redis settings.
    info: ConnectionInfo,
    connection: Option<MultiplexedConnection>,
}

impl Sentinel {
    /// A Sentinel uses the Redis password or none, and has no databases.
    async fn take_connection(&mut self) -> RedisResult<MultiplexedConnection> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let with = |settings| connect_to(self.info.clone().set_redis_settings(settings));
        let mut open = with(Default::default()).await?;
        match redis::cmd("PING").exec_async(&mut open).await {
            Ok(()) => Ok(open),
            Err(_) => with(self.info.redis_settings().clone().set_db(0)).await,
        }
    }

    /// Returns this Sentinel's failover epoch and primary.
    async fn primary(&mut self, name: &str) -> RedisResult<(Option<u64>, ConnectionInfo)> {
        // During a failover only the second answer has the new address.
        let mut questions = redis::pipe();
        questions.cmd("SENTINEL").arg("MASTER").arg(name);
        questions.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(name);
        let ask = async {
            let mut connection = self.take_connection().await?;
            questions.query_async(&mut connection).await.inspect(|_| self.connection = Some(connection))
        };
        let (state, primary): (HashMap<String, String>, Endpoint) =
            timeout(PATIENCE / 2, ask).await.map_err(io::Error::from)??;
        let epoch = state.get("config-epoch").and_then(|epoch| epoch.parse().ok());
        Ok((epoch, moved_to(&self.info, primary)))
    }
}

/// A connection that many commands share.
#[derive(Clone)]
enum Connection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection<Node>),
}

impl Connection {
    async fn ask(&mut self, command: &Cmd) -> RedisResult<Value> {
        let reply = match self {
            Self::Server(server) => server.req_packed_command(command).await,
            Self::Cluster(cluster) => cluster.req_packed_command(command).await,
        };
        reply.and_then(Value::extract_error)
    }

    /// Whether any node runs a script. One without keys goes to a random node.
    async fn is_alive(&self) -> bool {
        let probe = async || self.clone().ask(redis::cmd("EVAL").arg("return 1").arg(0)).await;
        matches!(timeout(PATIENCE / 2, select_ok((0..8).map(|_| Box::pin(probe())))).await, Ok(Ok(_)))
    }
}

/// The attempt number and the current connection.
type Line = Option<(u64, Connection)>;

/// The connection with this number must be replaced.
type Loss = (u64, Why);

#[derive(PartialEq)]
enum Why {
    /// The connection closed or timed out, or its server was replaced.
    Dead,
    /// The server is a replica.
    ReadOnly,
    /// The server is a cluster node.
    Cluster,
}

/// What the connections have learnt about a cluster.
struct Cluster {
    seeds: Vec<ConnectionInfo>,
    /// In the order of their first slots, which a failover doesn't change.
    primaries: Vec<ConnectionInfo>,
    shards: Shards,
}

/// Each slot's index in [`Cluster::primaries`]. It selects connections, not nodes. Workers read it for every operation, without a lock.
#[derive(Clone)]
struct Shards(Arc<[AtomicU16]>);

impl Default for Shards {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU16::new(0)).collect())
    }
}

impl Shards {
    fn of(&self, slot: u16) -> usize {
        self.0.get(usize::from(slot)).map_or(0, |shard| shard.load(Ordering::Relaxed).into())
    }

    /// `ranges` maps the first slot of each range to its shard.
    fn set(&self, ranges: &BTreeMap<u16, usize>) {
        for (slot, shard) in (0..).zip(self.0.iter()) {
            let index = ranges.range(..=slot).next_back().map_or(0, |(_, index)| *index);
            shard.store(u16::try_from(index).unwrap_or(u16::MAX), Ordering::Relaxed);
        }
    }
}

/// After a failure, the next connection asks again.
async fn learn(seeds: Vec<ConnectionInfo>, mut from: Connection, to: watch::Sender<Cluster>) -> Option<()> {
    let reply = from.ask(redis::cmd("CLUSTER").arg("SLOTS")).await.ok()?;
    let (mut ranges, mut primaries, mut shards) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    for range in reply.as_sequence()? {
        let [Value::Int(first), _, primary, ..] = range.as_sequence()? else { return None };
        let [host, Value::Int(port), ..] = primary.as_sequence()? else { return None };
        let place = (redis::from_redis_value_ref(host).unwrap_or_default(), u16::try_from(*port).ok()?);
        ranges.insert(u16::try_from(*first).ok()?, moved_to(seeds.first()?, place));
    }
    for (first, primary) in ranges {
        let known = primaries.iter().position(|known: &ConnectionInfo| known.addr() == primary.addr());
        shards.insert(first, known.unwrap_or(primaries.len()));
        primaries.extend(known.is_none().then_some(primary));
    }
    to.send_modify(|cluster| {
        cluster.shards.set(&shards);
        (cluster.seeds, cluster.primaries) = (seeds, primaries);
    });
    Some(())
}

async fn serve(place: Place, mut orders: UnboundedReceiver<Order>, shards: Shards) {
    let (cluster, known) = watch::channel(Cluster { seeds: Vec::new(), primaries: Vec::new(), shards });
    let open = |place| {
        let (state, line) = watch::channel(None);
        let (losses, lost) = unbounded_channel();
        tokio::spawn(connect(place, cluster.clone(), state, lost));
        (line, losses)
    };
    let mut lines = vec![open(place)];
    while let Some(order) = orders.recv().await {
        let Cluster { seeds, primaries, shards } = &*known.borrow();
        let missing = lines.len()..CLUSTER_LINES.min(primaries.len());
        lines.extend(missing.map(|_| open(Place::Cluster(seeds.clone()))));
        let shard = shards.of(order.slot);
        // The first connection stands in for one that is still opening.
        let own = lines.get(shard % CLUSTER_LINES).filter(|(line, _)| line.borrow().is_some());
        if let Some((line, losses)) = own.or(lines.first()) {
            tokio::spawn(carry(order, line.clone(), losses.clone()));
        }
    }
}

/// Maintains a connection, and reports whether the server is part of a cluster.
async fn connect(
    mut place: Place,
    cluster: watch::Sender<Cluster>,
    line: watch::Sender<Line>,
    mut losses: UnboundedReceiver<Loss>,
) {
    let mut pace = interval(PAUSE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_log = Instant::now();
    for number in 0.. {
        pace.tick().await;
        // The cluster client waits for a hung node at each of its steps.
        let patience = if matches!(place, Place::Cluster(_)) { 4 * PATIENCE } else { PATIENCE };
        let primaries = cluster.borrow().primaries.clone();
        let made = timeout(patience, place.connect(primaries)).await;
        let (connection, addresses) = match made.unwrap_or_else(|late| Err(io::Error::from(late).into())) {
            Ok(made) => made,
            Err(error) => {
                if next_log <= Instant::now() {
                    next_log = Instant::now() + Duration::from_secs(10);
                    log::warn!("Redis: no connection: {error}");
                }
                // A cluster client that can't read the slots keeps every command in memory. One that still works must stay.
                let old = line.borrow().clone();
                if let Some((_, old)) = old
                    && !old.is_alive().await
                {
                    line.send_replace(None);
                }
                continue;
            }
        };
        if let Place::Cluster(seeds) = &place {
            tokio::spawn(learn(seeds.clone(), connection.clone(), cluster.clone()));
        }
        line.send_replace(Some((number, connection)));
        let why = loop {
            let loss = tokio::select! {
                loss = losses.recv() => loss,
                () = place.moved_from(&addresses) => break Why::Dead,
            };
            match loss {
                Some((lost, why)) if lost == number => break why,
                Some(_) => {}
                None => return,
            }
        };
        match &place {
            Place::Server(info) if why == Why::Cluster => place = Place::Cluster(vec![info.clone()]),
            Place::Server(_) | Place::Primary(..) if why == Why::Dead => drop(line.send_replace(None)),
            // The connections to the other nodes of a cluster remain usable.
            Place::Server(_) | Place::Primary(..) | Place::Cluster(_) => {}
        }
    }
}

async fn carry(mut order: Order, mut line: watch::Receiver<Line>, losses: UnboundedSender<Loss>) {
    let mut used = None;
    let reply = async {
        loop {
            let is_another = |line: &Line| line.as_ref().is_some_and(|(number, _)| Some(*number) != used);
            let (number, mut connection) = line.wait_for(is_another).await.ok()?.clone()?;
            used = Some(number);
            let reply = connection.ask(&order.command).await;
            let is_elsewhere = reply.as_ref().is_err_and(|error| error.redirect_node().is_some());
            if !is_elsewhere || matches!(connection, Connection::Cluster(_)) {
                return Some(reply);
            }
            // The server is a cluster node and did not run the command. Reconnect in cluster mode.
            let _ = losses.send((number, Why::Cluster));
        }
    };
    let reply = timeout(order.timeout, reply).await;
    let why = match &reply {
        Err(_) => Some(Why::Dead),
        Ok(Some(Err(error))) if error.code() == Some("READONLY") => Some(Why::ReadOnly),
        Ok(Some(Err(error))) if error.is_cluster_error() => Some(Why::Cluster),
        Ok(Some(Err(error))) if error.is_unrecoverable_error() || error.is_timeout() => Some(Why::Dead),
        Ok(_) => None,
    };
    if let (Some(number), Some(why)) = (used, why) {
        let _ = losses.send((number, why));
    }
    order.reply = reply.ok().flatten().and_then(encode);
}

/// The reply as RESP; `None` if there was none.
fn encode(reply: RedisResult<Value>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match reply {
        Ok(value) => encode_value(&value, &mut bytes)?,
        // An error without a code comes from the client, not from a server.
        Err(error) => {
            let detail = error.detail().unwrap_or_default().replace(['\r', '\n'], " ");
            write!(bytes, "-{} {detail}\r\n", error.code()?).ok()?;
        }
    }
    Some(bytes)
}

/// Returns `None` for reply types that this filter's commands never produce.
#[allow(clippy::wildcard_enum_match_arm, reason = "the crate may add kinds of values")]
fn encode_value(value: &Value, out: &mut Vec<u8>) -> Option<()> {
    match value {
        Value::Nil => out.extend_from_slice(b"$-1\r\n"),
        Value::Int(number) => write!(out, ":{number}\r\n").ok()?,
        Value::BulkString(bytes) => push_bulk(out, bytes),
        Value::Array(values) => {
            push_length(out, b'*', values.len());
            values.iter().try_for_each(|value| encode_value(value, out))?;
        }
        Value::SimpleString(text) => write!(out, "+{text}\r\n").ok()?,
        Value::Okay => out.extend_from_slice(b"+OK\r\n"),
        _ => return None,
    }
    Some(())
}
