//! The history in Redis: a hash under the `key_prefix`, whose name doesn't end like a record's.
//!
//! Reading and writing it takes only commands that the filter needs for records of either format.

#![allow(
    clippy::disallowed_methods,
    reason = "a real store answers in real time"
)]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use idempotency::config::DEFAULT_KEY_PREFIX;
use idempotency_records::session::{Node, Session, Store};
use idempotency_records::time::millis;

use super::{HistoryStore, TIMEOUT};
use crate::error::Error;

const KEY_SUFFIX: &str = "run-configurations";
const FIELD: &str = "note";
const REPLACE: &str = "\
if (redis.call('HGET', KEYS[1], ARGV[1]) or '') ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[3])
redis.call('PEXPIRE', KEYS[1], ARGV[4])
return 1";
/// How many keys one SCAN passes. It blocks Redis for a fraction of a millisecond.
const SCAN_STEP: usize = 500;

pub struct Hash {
    store: Store,
    session: Session,
    key: String,
    latest: Vec<u8>,
    /// The keys of the other histories, once they were searched for.
    other_keys: Option<BTreeSet<String>>,
}

impl Hash {
    pub fn open(store: &Store, key_prefix: &str) -> Result<Self, Error> {
        let store = Store {
            timeout: TIMEOUT,
            ..store.clone()
        };

        Ok(Self::new(Session::open(store.clone())?, store, key_prefix))
    }

    pub fn new(session: Session, store: Store, key_prefix: &str) -> Self {
        Self {
            session,
            store,
            key: [key_prefix, KEY_SUFFIX].concat(),
            latest: Vec::new(),
            other_keys: None,
        }
    }

    pub fn into_session(self) -> Session {
        self.session
    }

    /// Unlike `Session::node_of`, this needs no permission for `CLUSTER KEYSLOT`.
    fn node(&mut self, key: &str) -> Result<&mut Node, Error> {
        let owner = self.session.owner_of(key)?;
        Ok(self.session.node_at(owner)?)
    }

    fn content(&mut self, key: &str) -> Result<Vec<u8>, Error> {
        let content: Option<Vec<u8>> = self
            .node(key)?
            .query(redis::cmd("HGET").arg(key).arg(FIELD))?;
        Ok(content.unwrap_or_default())
    }

    fn primaries(&self) -> Result<Vec<Node>, Error> {
        Ok(Session::open(self.store.clone())?.into_nodes()?)
    }

    /// The key of the history under the default prefix, and those that a short scan finds. The user
    /// may lack the permission to scan.
    fn find_other_keys(&self) -> BTreeSet<String> {
        let mut keys = BTreeSet::from([[DEFAULT_KEY_PREFIX, KEY_SUFFIX].concat()]);
        let deadline = Instant::now() + TIMEOUT;
        for node in &mut self.primaries().unwrap_or_default() {
            keys.extend(scan(node, deadline));
        }

        keys.remove(&self.key);
        keys
    }
}

impl HistoryStore for Hash {
    fn read(&mut self) -> Result<(Vec<u8>, u64), Error> {
        let key = self.key.clone();
        self.latest = self.content(&key)?;

        let now = self.node(&key)?.query_each(|_| {})?.now_ms;
        Ok((self.latest.clone(), now))
    }

    fn replace(&mut self, content: &[u8], life: Duration) -> Result<bool, Error> {
        let key = self.key.clone();
        let mut command = redis::cmd("EVAL");
        command.arg(REPLACE).arg(1).arg(&key).arg(FIELD);
        command.arg(&self.latest).arg(content).arg(millis(life));

        Ok(self.node(&key)?.query(&command)?)
    }

    fn read_others(&mut self) -> Vec<Vec<u8>> {
        let keys = match self.other_keys.take() {
            Some(keys) => keys,
            None => self.find_other_keys(),
        };

        // The user may lack the permission for another prefix.
        let contents = keys.iter().filter_map(|key| self.content(key).ok());
        let contents = contents.collect();
        self.other_keys = Some(keys);
        contents
    }

    fn is_empty(&mut self) -> bool {
        let has_no_key = |node: &mut Node| {
            let keys = node.query::<u64>(&redis::cmd("DBSIZE"));
            keys.is_ok_and(|keys| keys == 0)
        };
        self.primaries()
            .is_ok_and(|mut nodes| nodes.iter_mut().all(has_no_key))
    }
}

/// Returns the keys of the histories that it finds on one server until the deadline or an error.
fn scan(node: &mut Node, deadline: Instant) -> Vec<String> {
    let pattern = format!("*{KEY_SUFFIX}");
    let mut found = Vec::new();
    let mut cursor = 0;

    while Instant::now() < deadline {
        let mut command = redis::cmd("SCAN");
        command.arg(cursor).arg("MATCH").arg(&pattern);
        command.arg("COUNT").arg(SCAN_STEP);
        let Ok((next, keys)) = node.query::<(u64, Vec<String>)>(&command) else {
            break;
        };

        found.extend(keys);
        if next == 0 {
            break;
        }
        cursor = next;
    }
    found
}
