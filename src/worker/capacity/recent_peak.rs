//! Keeps the peak of a resource that fills and empties between two scrapes of the metrics.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::quota::fill::Fill;

/// A peak lasts for one or two windows, so that a scrape once a minute sees it.
const WINDOW: Duration = Duration::from_secs(65);

#[derive(Debug, Default)]
pub struct RecentPeak {
    window_end: Timestamp,
    current: Fill,
    previous: Fill,
}

impl RecentPeak {
    /// Adds a measurement, and returns the peak. That is empty if all were below one percent.
    pub fn note(&mut self, fill: Fill, now: Timestamp) -> Fill {
        if now >= self.window_end {
            self.previous = std::mem::take(&mut self.current);
            self.window_end = now.after(WINDOW);
        }
        if fill.percent() > 0 {
            self.current = self.current.fuller(fill);
        }

        self.current.fuller(self.previous)
    }
}
