//! Decides how long to wait for an Envoy that starts or takes a change.
//!
//! Compiling the filter takes seconds of CPU time, which can be minutes on the clock. So the limits
//! are on the time in which Envoy does nothing, and on the CPU time that it uses.

use std::fmt;
use std::time::Duration;

use crate::process::Activity;

/// How long Envoy may be idle in one wait, in all. No wait ends sooner.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);
/// Over twenty times what a start needs. The `startupProbe` in deploy/run/sidecar.yaml follows it.
const MAX_CPU_TIME: Duration = Duration::from_secs(120);
/// How long Envoy works before each report.
const REPORT_PAUSE: Duration = Duration::from_secs(30);

/// What one wait remembers of its looks at Envoy.
#[derive(Default)]
pub struct Patience {
    last_look: Duration,
    idle_time: Duration,
    unreported_work: Duration,
    last_cpu_time: Option<Duration>,
    used_cpu_time: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Wait,
    /// Wait, and say that Envoy is still at work.
    Report,
    GiveUp(Hang),
}

/// How Envoy hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hang {
    Idle,
    Spinning,
}

impl Patience {
    /// Notes what Envoy does when the wait has lasted for `waited`. One look stands for all the
    /// time since the last, so a short wake for a timer costs the wait no more than its share.
    pub fn observe(&mut self, waited: Duration, activity: Activity) -> Verdict {
        let interval = waited.saturating_sub(self.last_look);
        self.last_look = waited;
        if activity.is_runnable {
            self.unreported_work += interval;
        } else {
            self.idle_time += interval;
        }

        // Envoy may have served for days before this wait, and the sum falls if a process leaves.
        if let Some(last) = self.last_cpu_time.replace(activity.cpu_time) {
            let used = activity.cpu_time.saturating_sub(last);
            self.used_cpu_time = self.used_cpu_time.saturating_add(used);
        }

        if self.idle_time >= MAX_IDLE_TIME {
            return Verdict::GiveUp(Hang::Idle);
        }
        // Workers that serve clients on many cores use that CPU time within seconds.
        if self.used_cpu_time >= MAX_CPU_TIME && waited >= MAX_IDLE_TIME {
            return Verdict::GiveUp(Hang::Spinning);
        }
        if self.unreported_work >= REPORT_PAUSE {
            self.unreported_work = Duration::ZERO;
            return Verdict::Report;
        }
        Verdict::Wait
    }
}

impl fmt::Display for Hang {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => write!(formatter, "it was idle for {} s", MAX_IDLE_TIME.as_secs()),
            Self::Spinning => write!(
                formatter,
                "it has used {} s of CPU time",
                MAX_CPU_TIME.as_secs()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    #[derive(Debug, PartialEq, Eq)]
    struct Course {
        reports: usize,
        /// The second in which the wait was given up, and why.
        end: Option<(u64, Hang)>,
    }

    /// Looks once a second, for an hour, at an Envoy that has run before and now gets `millicores`.
    fn follow(millicores: u64, is_runnable: impl Fn(u64) -> bool) -> Course {
        let mut patience = Patience::default();
        let mut reports = 0;

        for second in 1..=HOUR {
            let activity = Activity {
                is_runnable: is_runnable(second),
                cpu_time: Duration::from_hours(5) + Duration::from_millis(second * millicores),
            };
            match patience.observe(Duration::from_secs(second), activity) {
                Verdict::Wait => {}
                Verdict::Report => reports += 1,
                Verdict::GiveUp(hang) => {
                    let end = Some((second, hang));
                    return Course { reports, end };
                }
            }
        }

        Course { reports, end: None }
    }

    #[test]
    fn a_starved_envoy_is_waited_for_and_reported_twice_a_minute() {
        for millicores in [0, 1, 30] {
            let course = follow(millicores, |_| true);
            assert_eq!((course.reports, course.end), (120, None));
        }
    }

    #[test]
    fn a_stopped_blocked_or_invisible_envoy_gets_a_minute() {
        let course = follow(0, |_| false);
        assert_eq!((course.reports, course.end), (0, Some((60, Hang::Idle))));
    }

    #[test]
    fn wakes_for_timers_and_polls_only_add_their_own_time() {
        let course = follow(30, |second| second % 10 == 0);
        assert_eq!((course.reports, course.end), (0, Some((66, Hang::Idle))));

        // On an overloaded machine, each wake also waits for a processor.
        let course = follow(30, |second| second % 10 != 0);
        assert_eq!(course.end, Some((600, Hang::Idle)));
    }

    #[test]
    fn an_envoy_that_hangs_after_its_work_gets_a_minute_more() {
        let course = follow(10, |second| second <= 300);
        assert_eq!((course.reports, course.end), (10, Some((360, Hang::Idle))));
    }

    #[test]
    fn a_spinning_envoy_ends_by_its_cpu_time_but_not_within_a_minute() {
        for (millicores, second) in [(100, 1201), (1000, 121), (64_000, 60)] {
            let course = follow(millicores, |_| true);
            assert_eq!(course.end, Some((second, Hang::Spinning)));
        }
    }

    #[test]
    fn infrequent_checks_count_the_time_between_them() {
        let mut patience = Patience::default();
        let mut look = |second| patience.observe(Duration::from_secs(second), Activity::default());

        assert_eq!(look(59), Verdict::Wait);
        assert_eq!(look(60), Verdict::GiveUp(Hang::Idle));
    }
}
