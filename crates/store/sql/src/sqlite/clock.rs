//! The clock of a file, which never jumps ahead.
//!
//! A record that expires early lets its request run again, and nothing tells a wrong time of day
//! from a long pause. So the file has a time of its own. While it is open, that follows the
//! machine's uptime. Of the time during which it was closed, only as much counts as both the uptime
//! and the time of day confirm: after a reboot, none. Records then live longer than their TTL, and
//! never shorter.
//!
//! A mark pairs the store's time with what the machine's clocks said at that moment.

use std::sync::LazyLock;
use std::time::SystemTime;

use crate::backend::signed;

/// The store's time, and the machine's clocks at that moment, in milliseconds. The table `clock`
/// keeps one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    pub store: i64,
    pub machine: Machine,
}

/// What the machine's clocks say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    pub wall: i64,
    /// The ID that tells one boot from another; empty if the system has no such name.
    pub boot: String,
    pub uptime: i64,
}

static BOOT: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .unwrap_or_default()
        .trim()
        .to_owned()
});

impl Machine {
    pub fn read() -> Self {
        #[cfg(target_os = "linux")]
        let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        #[cfg(not(target_os = "linux"))]
        let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let wall = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();

        Self {
            wall: signed(wall.as_millis()),
            boot: BOOT.clone(),
            uptime: uptime.tv_sec * 1000 + uptime.tv_nsec / 1_000_000,
        }
    }
}

impl Mark {
    /// Moves a mark that was read from the file forward to `now`, by only as much as both the
    /// uptime and the time of day have advanced. After a reboot, that is nothing.
    pub fn advanced_by_both_clocks(&self, now: Machine) -> Self {
        let is_same_boot = !now.boot.is_empty() && now.boot == self.machine.boot;
        let by_uptime = now.uptime.saturating_sub(self.machine.uptime);
        let by_wall = now.wall.saturating_sub(self.machine.wall);
        let passed = if is_same_boot {
            by_uptime.min(by_wall).max(0)
        } else {
            0
        };

        Self {
            store: self.store.saturating_add(passed),
            machine: now,
        }
    }

    /// Moves a mark that this process has made forward to `now`, by the uptime alone.
    pub fn advanced_by_uptime(&self, now: Machine) -> Self {
        let passed = (now.uptime - self.machine.uptime).max(0);
        Self {
            store: self.store.saturating_add(passed),
            machine: now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_that_both_clocks_confirm_passes_in_a_closed_file() {
        const DAY: i64 = 86_400_000;
        let machine = |wall: i64, boot: &str, uptime| Machine {
            wall: 100 * DAY + wall,
            boot: boot.to_owned(),
            uptime,
        };
        let mark = Mark {
            store: 7,
            machine: machine(0, "a", 5000),
        };
        for (now, passed) in [
            (machine(3000, "a", 8000), 3000),
            (machine(9 * DAY, "a", 8000), 3000),
            (machine(-9 * DAY, "a", 8000), 0),
            (machine(3000, "a", 9 * DAY), 3000),
            (machine(9 * DAY, "b", 9 * DAY), 0),
        ] {
            assert_eq!(
                mark.advanced_by_both_clocks(now.clone()).store - 7,
                passed,
                "{now:?}"
            );
        }
        assert_eq!(
            mark.advanced_by_uptime(machine(-DAY, "a", 8000)).store,
            3007
        );
    }
}
