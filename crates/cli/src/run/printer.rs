//! Prints on a thread of its own, so that a reader that stalls holds up neither Envoy nor a stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

/// How many events may wait to be printed. Further ones are dropped.
const BACKLOG: usize = 4096;
/// How long the end of the command waits for the reader.
const PATIENCE: Duration = Duration::from_secs(5);

pub struct Printer<T> {
    queue: SyncSender<T>,
    dropped: Arc<AtomicUsize>,
    /// It is disconnected when the thread has ended.
    running: Receiver<()>,
}

impl<T: Send + 'static> Printer<T> {
    /// `loss` makes the event that says how many were dropped.
    pub fn start(mut print: impl FnMut(T) + Send + 'static, loss: fn(usize) -> T) -> Self {
        let (queue, events) = mpsc::sync_channel(BACKLOG);
        let (alive, running) = mpsc::channel();
        let dropped = Arc::new(AtomicUsize::new(0));
        let unreported = Arc::clone(&dropped);
        std::thread::spawn(move || {
            let _alive = alive;
            for event in &events {
                print(event);
                // One report for each backlog leaves most of a slow reader's time to the events.
                events.try_iter().take(BACKLOG).for_each(&mut print);
                match unreported.swap(0, Ordering::SeqCst) {
                    0 => {}
                    count => print(loss(count)),
                }
            }
        });
        Self { queue, dropped, running }
    }

    /// Never waits.
    pub fn print(&self, event: T) {
        if self.queue.try_send(event).is_err() {
            self.dropped.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until everything is printed, unless the reader stalls.
    pub fn finish(self) {
        drop(self.queue);
        let _ = self.running.recv_timeout(PATIENCE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_stalled_reader_misses_is_counted() {
        let (pipe, reader) = mpsc::sync_channel(0);
        let printer = Printer::start(move |event| pipe.send(event).unwrap(), Err);
        (0..3 * BACKLOG).for_each(|number| printer.print(Ok(number)));
        drop(printer);
        let events: Vec<Result<usize, usize>> = reader.iter().collect();
        let printed: Vec<&usize> = events.iter().flatten().collect();
        let dropped: usize = events.iter().filter_map(|event| event.err()).sum();
        assert!(printed.is_sorted() && printed.len() <= BACKLOG + 1);
        assert_eq!(printed.len() + dropped, 3 * BACKLOG);
    }
}
