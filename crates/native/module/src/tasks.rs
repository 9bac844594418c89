//! Runs a worker's pending tasks, a bounded part in each callback.

use std::sync::atomic::Ordering;

use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{AnswerSize, CalloutId};
use idempotency::worker::{MAX_BYTES, Worker};

use crate::answer::{Answer, Response};
use crate::host::Envoy;
use crate::panics::{UNCOUNTED, catch_panic};

/// The most answers that one callback delivers, and the most callouts that it sends. Another
/// callback continues.
pub const MAX_PER_CALLBACK: usize = 64;

/// Runs pending tasks on the current thread, and schedules the rest on the main thread. Without a
/// stream, no other thread can be woken.
pub fn run_without_stream(worker: &mut Worker<Envoy>) {
    run_tasks(worker);
    if worker.host().tasks.are_pending() {
        worker.host().schedule_on_main();
    }
}

/// Runs a bounded part of the pending tasks. A panic loses one task, not the others.
pub fn run_tasks(worker: &mut Worker<Envoy>) {
    let is_woken = std::mem::take(&mut worker.host().tasks.is_woken);
    let is_tick_due = std::mem::take(&mut worker.host().tasks.is_tick_due);

    let bytes_before = worker.worked_bytes();
    for _ in 0..MAX_PER_CALLBACK {
        // One answer can release many waiting requests, and inflate many records.
        let bytes = worker.worked_bytes().wrapping_sub(bytes_before);
        if worker.host().actions.len() >= MAX_PER_CALLBACK || bytes >= MAX_BYTES {
            break;
        }

        let Some((id, answer)) = worker.host().tasks.answers.pop_front() else {
            break;
        };
        if catch_panic("answer", || deliver_answer(worker, id, answer)).is_none() {
            // If the worker still waits for this answer, no other will come.
            catch_panic("answer", || deliver_answer(worker, id, Answer::Missing));
        }
    }

    if is_woken {
        catch_panic("wake", || worker.on_wake());
    }
    if is_tick_due {
        catch_panic("tick", || worker.on_tick());
        let metrics = &worker.host().metrics;
        metrics.add_or_record(metrics.panics, UNCOUNTED.swap(0, Ordering::Relaxed));
    }
}

/// Passes the result of a callout to the worker, which reads the response from its host during the
/// call.
fn deliver_answer(worker: &mut Worker<Envoy>, id: CalloutId, answer: Answer) {
    let (lines, response) = match answer {
        Answer::Unsent(error) => return worker.on_unsent(id, error),
        Answer::Missing => (0, Response::default()),
        // A Redis reply has no headers, but a count of zero means a failed callout.
        Answer::Given(response) => (response.head.as_ref().map_or(1, HeaderBlock::len), response),
    };
    let trailers = response.trailers.as_ref().map_or(0, HeaderBlock::len);
    let size = AnswerSize {
        lines,
        body: response.body_bytes(),
        trailers,
    };

    worker.host().answer.replace(response);
    worker.on_callout(id, size);
    // Free what the worker has not taken, such as a body for which it has no room.
    worker.host().answer.take();
}
