//! An open page of the console, which is polled as its script does it.

use std::thread;
use std::time::{Duration, Instant};

use testkit::operator::{Operator, Page, encoded};

use crate::{Fallible, wait};

/// As in `console.js`.
const WHILE_BUSY: Duration = Duration::from_millis(300);

pub struct Tab<'a> {
    operator: &'a Operator,
    path: String,
    opened: Instant,
    pub page: Page,
    /// The time until the first response.
    pub came_in: Duration,
}

impl<'a> Tab<'a> {
    pub fn overview(operator: &'a Operator) -> Self {
        Self::open(operator, "/?".to_owned())
    }

    pub fn search(operator: &'a Operator, text: &str) -> Self {
        Self::open(operator, format!("/search?q={}", encoded(text)))
    }

    /// Polls until the page is complete or `is_enough`, and returns for how long it has been open.
    pub fn fill_in(&mut self, is_enough: impl Fn() -> bool) -> Duration {
        while self.page.html.contains("data-busy") && !is_enough() {
            self.poll();
        }
        self.opened.elapsed()
    }

    /// Polls until the search lists `key`, or has been open for `limit`.
    pub fn fill_in_until_listed(&mut self, key: &String, limit: Duration) -> Fallible<()> {
        while !self.page.records("matches").contains(key) && self.opened.elapsed() < limit {
            if !self.page.html.contains("data-busy") {
                return Err(format!("the search does not find {key}").into());
            }
            self.poll();
        }
        Ok(())
    }

    fn poll(&mut self) {
        thread::sleep(WHILE_BUSY);
        self.page = load(self.operator, &format!("{}&poll=", self.path));
    }

    pub fn open(operator: &'a Operator, path: String) -> Self {
        let opened = Instant::now();
        Self {
            page: load(operator, &path),
            came_in: opened.elapsed(),
            operator,
            path,
            opened,
        }
    }
}

fn load(operator: &Operator, path: &str) -> Page {
    wait(operator.get(path)).expect(200, "")
}
