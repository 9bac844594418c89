//! Prints on a thread of its own, so that a reader that stalls holds up neither Envoy nor a stop.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::time::Duration;

/// How many events may wait to be printed. Further ones are dropped.
const BACKLOG: usize = 4096;
/// How long the end of the command, or a priority line, waits for the reader.
const READER_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Printer<T> {
    priority: PrioritySender<T>,
    dropped: Arc<AtomicUsize>,
    /// This channel is disconnected when the thread has ended.
    running: Receiver<()>,
}

/// Sends rare lines, such as audit lines, that are never dropped and overtake the queued events.
pub struct PrioritySender<T> {
    /// `None` only wakes the thread.
    events: SyncSender<Option<T>>,
    lines: Sender<Box<dyn FnOnce() + Send>>,
    unprinted: Arc<AtomicUsize>,
}

impl<T: Send + 'static> Printer<T> {
    /// Starts the thread that calls `print` for each event, after any waiting priority lines.
    /// `loss` makes the event that says how many were dropped.
    pub fn start(mut print: impl FnMut(T) + Send + 'static, loss: fn(usize) -> T) -> Self {
        let (queue, events) = mpsc::sync_channel(BACKLOG);
        let (lines, priority_lines) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let (alive, running) = mpsc::channel();
        let dropped = Arc::new(AtomicUsize::new(0));
        let unreported = Arc::clone(&dropped);

        std::thread::spawn(move || {
            // Dropped when the thread ends, which is what `finish` waits for.
            let _alive = alive;
            let mut print = |event: Option<T>| {
                for write in priority_lines.try_iter() {
                    write();
                }
                if let Some(event) = event {
                    print(event);
                }
            };

            for event in &events {
                print(event);
                // Print up to a whole backlog before reporting drops, so that these reports don't
                // take up most of a slow reader's time.
                for event in events.try_iter().take(BACKLOG) {
                    print(event);
                }

                let count = unreported.swap(0, Ordering::SeqCst);
                if count > 0 {
                    print(Some(loss(count)));
                }
            }
        });

        Self {
            priority: PrioritySender {
                events: queue,
                lines,
                unprinted: Arc::default(),
            },
            dropped,
            running,
        }
    }

    /// Queues an event without waiting. If the queue is full, the event is dropped and counted.
    pub fn print(&self, event: T) {
        if self.priority.events.try_send(Some(event)).is_err() {
            self.dropped.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns a sender of priority lines. Drop it before calling `finish`, or the thread can't
    /// end.
    pub fn priority_sender(&self) -> PrioritySender<T> {
        let PrioritySender {
            events,
            lines,
            unprinted,
        } = &self.priority;
        PrioritySender {
            events: events.clone(),
            lines: lines.clone(),
            unprinted: Arc::clone(unprinted),
        }
    }

    /// Whether a priority line still waits for the reader.
    pub fn has_priority_lines(&self) -> bool {
        self.priority.unprinted.load(Ordering::SeqCst) > 0
    }

    /// Waits until everything is printed, unless the reader stalls.
    pub fn finish(self) {
        drop(self.priority);
        let _ = self.running.recv_timeout(READER_TIMEOUT);
    }
}

impl<T> PrioritySender<T> {
    /// Calls `write` between two events, and returns its result. If the reader stalls, this fails,
    /// and `write` is called later.
    pub fn print(&self, write: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let written = self.send(write).recv_timeout(READER_TIMEOUT);
        written.unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the output is not read",
            ))
        })
    }

    /// Queues `write` for the thread, and returns the channel on which its result arrives.
    fn send(
        &self,
        write: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> Receiver<io::Result<()>> {
        let (result, written) = mpsc::channel();
        let unprinted = Arc::clone(&self.unprinted);
        unprinted.fetch_add(1, Ordering::SeqCst);
        let _ = self.lines.send(Box::new(move || {
            let outcome = write();
            unprinted.fetch_sub(1, Ordering::SeqCst);
            let _ = result.send(outcome);
        }));

        // Wake the thread. If the queue is full, the next event wakes it anyway.
        let _ = self.events.try_send(None);
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_dropped_for_a_stalled_reader_are_counted() {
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

    #[test]
    fn a_priority_line_overtakes_a_full_backlog_and_its_sender_learns_the_result() {
        let (pipe, reader) = mpsc::sync_channel(0);
        let same_pipe = pipe.clone();
        let printer = Printer::start(move |event| pipe.send(event).unwrap(), |_| "loss");
        let closed = printer
            .priority_sender()
            .send(|| Err(io::ErrorKind::BrokenPipe.into()));
        assert!(closed.recv().unwrap().is_err());

        (0..3 * BACKLOG).for_each(|_| printer.print("request"));
        let written = printer
            .priority_sender()
            .send(move || same_pipe.send("audit").map_err(io::Error::other));
        assert!(printer.has_priority_lines());
        drop(printer);
        let lines: Vec<&str> = reader.iter().collect();
        assert!(lines[..2].contains(&"audit") && lines.contains(&"loss"));
        written.recv().unwrap().unwrap();
    }
}
