//! Congestion control for one path to Redis.
//!
//! All commands of a worker share one connection, also behind `redis_proxy`, so a small command
//! waits for every byte that was sent before it. The window keeps those bytes to what the path
//! carries in a few dozen milliseconds. It grows only by what the path has delivered, and shrinks
//! as soon as replies take longer, before anything times out.

use std::time::Duration;

use crate::clock::Timestamp;

/// What a path of 10 Mbit/s carries in 26 ms.
const INITIAL_BYTES: usize = 32 << 10;
/// A busy worker also reads replies late, and must still get its claims through.
const MIN_BYTES_AFTER_DELAY: usize = 16 << 10;
const MIN_BYTES_AFTER_LOSS: usize = 4 << 10;
const MAX_BYTES: usize = 2 << 20;
/// How long commands may queue on the path. The shipped `op_timeout` of `redis_proxy` is 100 ms.
const MAX_QUEUEING: Duration = Duration::from_millis(40);
/// How long a measurement of the path holds.
const MEASUREMENT_TTL: Duration = Duration::from_secs(1);
/// A response of this size costs no more than the command around it, so it always comes with the
/// reply to a claim.
const MIN_OFFER_BYTES: usize = 512;

/// The kinds of commands, in the order in which they get the free part of the window. Each is sure
/// of a quarter or more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Renewals and outcomes. A request runs again if they are too late.
    Write,
    /// Writes for a range of slots whose latest command has failed. A shard that hangs must not
    /// fill the window of the others.
    SuspectWrite,
    /// Claims, releases and probes.
    Claim,
    /// Parts of large replays.
    Download,
    /// Parts of large responses.
    Upload,
    /// All other commands for a range of slots whose latest command has failed.
    Suspect,
}

/// One value for each [`Class`].
#[derive(Debug, Default)]
pub struct ByClass<T> {
    write: T,
    suspect_write: T,
    claim: T,
    download: T,
    upload: T,
    suspect: T,
}

impl Class {
    pub const ALL: [Self; 6] = [
        Self::Write,
        Self::SuspectWrite,
        Self::Claim,
        Self::Download,
        Self::Upload,
        Self::Suspect,
    ];

    /// Whether the class is for a range of slots whose latest command has failed.
    pub const fn is_suspect(self) -> bool {
        matches!(self, Self::SuspectWrite | Self::Suspect)
    }
}

impl<T> ByClass<T> {
    pub const fn get(&self, class: Class) -> &T {
        match class {
            Class::Write => &self.write,
            Class::SuspectWrite => &self.suspect_write,
            Class::Claim => &self.claim,
            Class::Download => &self.download,
            Class::Upload => &self.upload,
            Class::Suspect => &self.suspect,
        }
    }

    pub const fn get_mut(&mut self, class: Class) -> &mut T {
        match class {
            Class::Write => &mut self.write,
            Class::SuspectWrite => &mut self.suspect_write,
            Class::Claim => &mut self.claim,
            Class::Download => &mut self.download,
            Class::Upload => &mut self.upload,
            Class::Suspect => &mut self.suspect,
        }
    }
}

/// The receipt for an attempt's bytes in the window. It gives them back when the attempt ends.
#[derive(Debug)]
pub struct Charge {
    class: Class,
    bytes: usize,
    offered: usize,
    sent_at: Timestamp,
    /// The window's size and its count of delivered bytes when the attempt was sent.
    size: usize,
    delivered: u64,
    counted_at: Timestamp,
}

/// Limits how many bytes may be under way.
#[derive(Debug)]
pub struct Window {
    size: usize,
    /// The bytes of the attempts that await their replies.
    in_flight: ByClass<usize>,
    /// Bytes of unanswered attempts. They may still be on the path until Redis answers a later one.
    lost: usize,
    /// Bytes of responses that claims in flight may bring. Most bring none, so these bytes keep no
    /// command waiting.
    offered: usize,
    delivered: u64,
    /// Since when the path has been carrying bytes that `delivered` doesn't count yet.
    counted_at: Timestamp,
    shortest_round_trip: Duration,
    /// When the path last carried a good part of the window.
    confirmed_at: Timestamp,
    /// When a reply was last on time, or was late with a window that could still shrink. If neither
    /// happens for long, the path itself has become slower.
    explained_at: Timestamp,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            size: INITIAL_BYTES,
            in_flight: ByClass::default(),
            lost: 0,
            offered: 0,
            delivered: 0,
            counted_at: Timestamp::default(),
            shortest_round_trip: Duration::MAX,
            confirmed_at: Timestamp::default(),
            explained_at: Timestamp::default(),
        }
    }
}

impl Window {
    /// Discards the measurement of the path once it is too old, and shrinks the window to at most
    /// its initial size. Other workers may use the path by now.
    pub fn expire_measurement(&mut self, now: Timestamp) {
        if now.since(self.confirmed_at) > MEASUREMENT_TTL {
            self.size = self.size.min(INITIAL_BYTES);
            self.shortest_round_trip = Duration::MAX;
            self.confirmed_at = now;
            self.explained_at = now;
        }
    }

    /// Whether a command of this class may be sent. Each class may always fill a quarter of the
    /// window.
    pub fn admits(&self, class: Class) -> bool {
        let in_flight = *self.in_flight.get(class);
        let has_room = match class {
            // Each claim leads to a write, so writes must outrun claims.
            Class::Write => in_flight + self.lost < self.size,
            Class::Claim | Class::Download | Class::Upload => self.free_bytes() > 0,
            Class::SuspectWrite | Class::Suspect => {
                self.free_bytes() > 0 && in_flight < self.size / 3
            }
        };

        has_room || in_flight < self.size / 4
    }

    /// Returns the bytes of the window that are neither in flight nor lost.
    pub fn free_bytes(&self) -> usize {
        self.size.saturating_sub(self.bytes_in_flight() + self.lost)
    }

    pub fn bytes_in_flight(&self) -> usize {
        Class::ALL
            .iter()
            .map(|class| self.in_flight.get(*class))
            .sum()
    }

    /// Returns the size in bytes of the next part of a large response.
    pub fn part_bytes(&self) -> usize {
        self.free_bytes().max(self.size / 4)
    }

    /// Returns the size in bytes of the largest response that the next claim may bring: a quarter
    /// of what earlier claims have left of half the window.
    pub fn offer_bytes(&self) -> usize {
        ((self.size / 2).saturating_sub(self.offered) / 4).max(MIN_OFFER_BYTES)
    }

    /// Counts an attempt of `bytes`, whose reply may bring up to `offered` more.
    pub fn charge(&mut self, class: Class, bytes: usize, offered: usize, now: Timestamp) -> Charge {
        if self.bytes_in_flight() == 0 {
            self.counted_at = now;
        }
        *self.in_flight.get_mut(class) += bytes;
        self.offered += offered;

        Charge {
            class,
            bytes,
            offered,
            sent_at: now,
            size: self.size,
            delivered: self.delivered,
            counted_at: self.counted_at,
        }
    }

    /// Takes an attempt's bytes out of the window, without resizing it.
    pub fn refund(&mut self, charge: &Charge) {
        let in_flight = self.in_flight.get_mut(charge.class);
        *in_flight = in_flight.saturating_sub(charge.bytes);
        self.offered = self.offered.saturating_sub(charge.offered);
    }

    /// Ends an attempt that Redis answered, and resizes the window. A round trip above the target
    /// shrinks it in proportion. Otherwise it grows to what the path delivers in the target time.
    ///
    /// `timeout` is the time of one attempt.
    pub fn on_delivered(&mut self, charge: &Charge, timeout: Duration, now: Timestamp) {
        self.refund(charge);
        self.lost = 0;
        self.counted_at = now;
        self.delivered = self.delivered.wrapping_add(charge.bytes as u64);

        let round_trip = now.since(charge.sent_at);
        self.shortest_round_trip = self.shortest_round_trip.min(round_trip);
        let target = self.target_round_trip(timeout);
        let carried_bytes = self
            .delivered
            .wrapping_sub(charge.delivered)
            .min(charge.size as u64) as usize;

        if round_trip > target {
            // After a loss, the window returns to its floor reply by reply.
            let floor_bytes = MIN_BYTES_AFTER_DELAY.min(self.size + charge.bytes);
            let shrunk = scaled(charge.size, target, round_trip);
            self.size = self.size.min(shrunk).max(floor_bytes);
        } else {
            // A short round trip may end right after a large part that took much longer.
            let elapsed = now.since(charge.counted_at).max(target / 2);
            let grown = scaled(carried_bytes, target, elapsed).min(MAX_BYTES);
            self.size = self.size.max(grown);
        }

        if round_trip <= target || charge.size > MIN_BYTES_AFTER_DELAY {
            self.explained_at = now;
        } else if now.since(self.explained_at) > MEASUREMENT_TTL {
            // The path itself has become longer.
            self.shortest_round_trip = round_trip;
            self.explained_at = now;
        }

        if carried_bytes >= charge.size / 4 {
            self.confirmed_at = now;
        }
    }

    /// Ends an attempt that was answered with an error. A slow error is the timeout of a proxy, so
    /// it counts as a loss.
    pub fn on_error(&mut self, charge: &Charge, timeout: Duration, now: Timestamp) {
        if now.since(charge.sent_at) > self.target_round_trip(timeout) {
            self.on_lost(charge);
        } else {
            self.refund(charge);
        }
    }

    /// Ends an attempt without a reply. Counts its bytes as lost and shrinks the window, unless
    /// only its shard is at fault.
    pub fn on_lost(&mut self, charge: &Charge) {
        self.refund(charge);

        // Others were answered since it was sent, so its shard is at fault and not the path.
        if charge.class.is_suspect() && self.delivered != charge.delivered {
            return;
        }

        self.lost = (self.lost + charge.bytes).min(MAX_BYTES);
        let halved = (charge.size / 2).clamp(MIN_BYTES_AFTER_LOSS, MIN_BYTES_AFTER_DELAY);
        self.size = self.size.min(halved);
    }

    /// Returns the round trip that a full window should take: the shortest one measured, plus some
    /// time for queueing.
    fn target_round_trip(&self, timeout: Duration) -> Duration {
        let shortest = if self.shortest_round_trip < timeout {
            // The queues of other workers look like a longer path, and each would raise the target
            // of the next.
            self.shortest_round_trip.min(timeout / 2)
        } else {
            Duration::ZERO
        };

        let queueing = ((timeout - shortest) / 3).min(MAX_QUEUEING);
        shortest + queueing
    }
}

/// Returns `bytes` × `target` / `time`.
fn scaled(bytes: usize, target: Duration, time: Duration) -> usize {
    (bytes as f64 * target.div_duration_f64(time)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(125);

    /// Sends one part after the other over a path, and returns the round trips in milliseconds.
    fn transfer(
        window: &mut Window,
        now: &mut Timestamp,
        bytes_per_milli: usize,
        delay: u64,
    ) -> Vec<u64> {
        let mut send = || {
            window.expire_measurement(*now);
            let charge = window.charge(Class::Upload, window.part_bytes(), 0, *now);
            let time = delay + (charge.bytes / bytes_per_milli) as u64;
            *now = now.after(Duration::from_millis(time));
            window.on_delivered(&charge, TIMEOUT, *now);
            time
        };
        (0..50).map(|_| send()).collect()
    }

    #[test]
    fn a_fast_path_gets_a_large_window_and_a_slow_one_a_short_queue() {
        let (mut window, mut now) = (Window::default(), Timestamp::from_millis(5_000));
        transfer(&mut window, &mut now, 125_000, 1);
        assert_eq!(window.free_bytes(), MAX_BYTES);
        for delay in [0, 40] {
            now = now.after(2 * MEASUREMENT_TTL);
            let times = transfer(&mut window, &mut now, 1_250, delay);
            assert!(
                times.iter().all(|time| (20..100).contains(time)),
                "{times:?}"
            );
        }
    }

    #[test]
    fn the_window_grows_again_on_a_path_that_has_become_longer() {
        let (mut window, mut now) = (Window::default(), Timestamp::from_millis(5_000));
        transfer(&mut window, &mut now, 125_000, 1);
        for _ in 0..3 {
            let charge = window.charge(Class::Upload, window.part_bytes(), 0, now);
            window.on_lost(&charge);
        }
        transfer(&mut window, &mut now, 125_000, 55);
        assert!(window.free_bytes() > 1 << 20, "{window:?}");
    }

    #[test]
    fn the_queues_of_other_workers_never_raise_the_target_to_the_timeout_of_the_link() {
        let (mut window, mut now) = (Window::default(), Timestamp::from_millis(5_000));
        transfer(&mut window, &mut now, 125_000, 95);
        assert!(
            window.target_round_trip(TIMEOUT) < Duration::from_millis(90),
            "{window:?}"
        );
    }

    #[test]
    fn bytes_without_a_reply_count_until_redis_answers_again() {
        let (mut window, now) = (Window::default(), Timestamp::default());
        let charge = window.charge(Class::Upload, window.part_bytes(), 0, now);
        window.on_lost(&charge);
        assert_eq!(
            (window.free_bytes(), window.part_bytes()),
            (0, MIN_BYTES_AFTER_DELAY / 4)
        );
        assert!(Class::ALL.into_iter().all(|class| window.admits(class)));
        let charge = window.charge(Class::Claim, 400, 0, now);
        window.on_delivered(&charge, TIMEOUT, now);
        assert_eq!(window.free_bytes(), MIN_BYTES_AFTER_DELAY);
    }
}
