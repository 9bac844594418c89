//! A model of the network between a worker and Redis: a bandwidth, a delay, and a backlog in each
//! direction. The tests in `overload.rs` use it.
//!
//! A pipe is one stream from the worker to Envoy's `redis_proxy`. All pipes share the path, because
//! they share that proxy's connection. What a closed pipe has sent is still delivered in order.
//! Times in `f64` are milliseconds of the virtual clock.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use idempotency::store::redis::resp::{Value, decode};
use idempotency::store::redis::slot::slot_of;
use idempotency::worker::host::PipeId;
use simulation::proxy::Proxy;

use crate::redis::Redis;

/// `redis_proxy` gives up on a command after this time.
const OP_TIMEOUT_MILLIS: f64 = 100.0;
const STEP: Duration = Duration::from_millis(2);

pub struct Path {
    pub redis: Redis,
    bytes_per_milli: f64,
    delay: f64,
    /// Commands on their way to Redis.
    up: Direction,
    /// Replies on their way to the worker.
    down: Direction,
    /// Redis stands still until then, in milliseconds.
    stalled_until: f64,
    /// The commands for these slots fail at the time-out of `redis_proxy`, which keeps later
    /// replies waiting.
    pub hung_slots: Range<u16>,
    /// The most bytes that were on the path at once.
    pub largest_backlog: usize,
}

#[derive(Default)]
struct Direction {
    /// Each message, and when it arrives.
    messages: VecDeque<(f64, PipeId, Vec<u8>)>,
    bytes: usize,
    /// The time at which the last message has left.
    busy_until: f64,
}

impl Direction {
    /// Queues a message. It leaves after the earlier ones, and arrives `delay` later.
    fn send(&mut self, pipe: PipeId, message: Vec<u8>, now: f64, bytes_per_milli: f64, delay: f64) {
        self.busy_until = self.busy_until.max(now) + message.len() as f64 / bytes_per_milli;
        self.bytes += message.len();
        self.messages
            .push_back((self.busy_until + delay, pipe, message));
    }

    /// Takes the oldest message, if it has arrived.
    fn arrived(&mut self, now: f64) -> Option<(PipeId, Vec<u8>)> {
        let (_, pipe, message) = self.messages.pop_front_if(|(at, ..)| *at <= now)?;
        self.bytes -= message.len();
        Some((pipe, message))
    }
}

impl Path {
    /// `delay_millis` applies to each direction.
    pub fn new(redis: Redis, megabits: u32, delay_millis: u32) -> Self {
        let (up, down) = Default::default();
        // One Mbit/s is 125 bytes in a millisecond.
        let (bytes_per_milli, delay) = (f64::from(megabits) * 125.0, f64::from(delay_millis));
        Self {
            redis,
            bytes_per_milli,
            delay,
            up,
            down,
            stalled_until: 0.0,
            hung_slots: 0..0,
            largest_backlog: 0,
        }
    }

    /// Makes Redis stand still from now on, for `time`.
    pub fn stall(&mut self, proxy: &Proxy, time: Duration) {
        self.stalled_until = proxy.memory.now().after(time).as_millis() as f64;
    }

    /// How long the path needs for this many bytes.
    pub fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_milli / 1000.0)
    }

    pub fn pass(&mut self, proxy: &mut Proxy, time: Duration) {
        self.pass_until(proxy, time, |_, _| false);
    }

    /// Lets time pass until the condition holds, and returns whether it did within `time`.
    pub fn pass_until(
        &mut self,
        proxy: &mut Proxy,
        time: Duration,
        mut holds: impl FnMut(&mut Proxy, &Redis) -> bool,
    ) -> bool {
        let end = proxy.memory.now().after(time);
        while !holds(proxy, &self.redis) {
            if proxy.memory.now() >= end {
                return false;
            }
            self.step(proxy);
        }
        true
    }

    /// Advances the worker, the path and Redis by one [`STEP`].
    fn step(&mut self, proxy: &mut Proxy) {
        let now = proxy.memory.now().as_millis() as f64;
        // What the worker has sent enters the path, one command at a time.
        while let Some((pipe, commands)) = self.redis.take(proxy) {
            let mut rest = commands.as_slice();
            while let Ok((_, after)) = decode(rest) {
                let command = rest[..rest.len() - after.len()].to_vec();
                self.up
                    .send(pipe, command, now, self.bytes_per_milli, self.delay);
                rest = after;
            }
        }
        self.largest_backlog = self.largest_backlog.max(self.up.bytes).max(self.down.bytes);

        proxy.pass(STEP);
        let now = proxy.memory.now().as_millis() as f64;

        // Redis answers the commands that have arrived, unless it stands still.
        while now >= self.stalled_until
            && let Some((pipe, command)) = self.up.arrived(now)
        {
            let (reply, delay) = if self.hung_slots.contains(&slot(&command)) {
                (b"-upstream failure\r\n".to_vec(), OP_TIMEOUT_MILLIS)
            } else {
                (self.redis.answer(&command, proxy.memory.now()), self.delay)
            };
            self.down
                .send(pipe, reply, now, self.bytes_per_milli, delay);
        }

        // The replies reach the worker, unless it has closed their pipe.
        while let Some((pipe, reply)) = self.down.arrived(now) {
            if proxy.host().pipes.contains_key(&pipe) {
                proxy.receive_from(pipe, &reply);
            }
        }
    }
}

/// Returns the Redis Cluster slot of a command's key, which is its fourth word:
/// `EVALSHA script 1 key`.
fn slot(command: &[u8]) -> u16 {
    let Ok((Value::Array(words), _)) = decode(command) else {
        panic!("a command")
    };
    let Value::Bulk(key) = words[3] else {
        panic!("a key")
    };
    slot_of(key)
}
