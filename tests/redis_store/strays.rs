//! A stream whose replies are dropped, repeated, swapped, delayed, cut or made up: no operation
//! ever gets another's answer, and each is answered once, in time. The time that it waits for its
//! turn while Redis answers others doesn't count.
//!
//! The `Pipeline` is the filter's side of a stream to Redis. No Redis runs here: the test makes up
//! the replies, and advances the time by a millisecond in each turn. Each operation is a claim,
//! whose ticket, key and granted attempt are one number, so a wrong answer shows.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::store::redis::resp::{Value, decode};
use idempotency::store::redis::{
    Answer, Cause, Command, Context, PendingCommand, Pipeline, SCRIPTS, Settled,
};
use idempotency::store::{ClaimReply, StoreError};
use proptest::prelude::*;
use testkit::redis_store::fixture::{PREFIX, TIMEOUT, claim, claim_ref};

/// What happens to a reply.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Fine,
    Dropped,
    Repeated,
    /// Swapped with the next reply.
    Swapped,
    /// Delays this and all later replies, in milliseconds.
    Delayed(u64),
    Error(&'static str),
    Garbage,
    StreamEnds,
}

fn any_fate() -> impl Strategy<Value = Fate> {
    prop_oneof![
        12 => Just(Fate::Fine),
        1 => Just(Fate::Dropped),
        1 => Just(Fate::Repeated),
        1 => Just(Fate::Swapped),
        1 => (1_u64..400).prop_map(Fate::Delayed),
        1 => Just(Fate::Error("-upstream failure\r\n")),
        1 => Just(Fate::Error("-NOSCRIPT No matching script.\r\n")),
        1 => Just(Fate::Error("-OOM command not allowed\r\n")),
        1 => Just(Fate::Garbage),
        1 => Just(Fate::StreamEnds),
    ]
}

/// Builds a claim reply whose attempt number identifies the key.
fn reply(command: &Value<'_>) -> Vec<u8> {
    let Value::Array(argv) = command else {
        panic!("{command:?}")
    };
    let word = |at: usize| {
        let Value::Bulk(word) = &argv[at] else {
            panic!("{command:?}")
        };
        std::str::from_utf8(word).unwrap()
    };
    // The command is `EVALSHA hash 1 key nonce …`. The key's first 16 digits are its number.
    let key = u64::from_str_radix(&word(3).strip_prefix(PREFIX).unwrap()[..16], 16).unwrap();
    let nonce = word(4);
    format!(
        "*4\r\n${}\r\n{nonce}\r\n:5000\r\n$7\r\nclaimed\r\n:{key}\r\n",
        nonce.len()
    )
    .into_bytes()
}

/// The direction from Redis to the filter.
#[derive(Default)]
struct Stream {
    /// Replies on their way, and when they arrive.
    on_the_way: Vec<(Timestamp, Vec<u8>)>,
    /// Whether the stream has ended.
    ends: bool,
}

impl Stream {
    /// Sends the reply `whole` behind those on their way, and applies its fate.
    fn send(&mut self, whole: Vec<u8>, fate: Fate, now: Timestamp) {
        let due = self
            .on_the_way
            .last()
            .map_or(now, |(due, _)| (*due).max(now));
        let replies = match fate {
            Fate::Fine => vec![(due, whole)],
            Fate::Dropped => vec![],
            Fate::Repeated => vec![(due, whole.clone()), (due, whole)],
            Fate::Swapped => {
                let before = self.on_the_way.pop();
                [vec![(due, whole)], before.into_iter().collect()].concat()
            }
            Fate::Delayed(by) => vec![(due.after(Duration::from_millis(by)), whole)],
            Fate::Error(error) => vec![(due, error.as_bytes().to_vec())],
            Fate::Garbage => vec![(due, b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec())],
            Fate::StreamEnds => {
                self.ends = true;
                vec![]
            }
        };
        self.on_the_way.extend(replies);
    }

    /// Removes the replies that have arrived by `now`, and returns their bytes.
    fn take_arrived(&mut self, now: Timestamp) -> Vec<u8> {
        let (due, later): (Vec<_>, Vec<_>) = std::mem::take(&mut self.on_the_way)
            .into_iter()
            .partition(|(due, _)| now >= *due);
        self.on_the_way = later;
        due.into_iter().flat_map(|(_, reply)| reply).collect()
    }
}

/// Whether an answer at `now` is in time. The timeout counts from the question or from Redis's last
/// reply, whichever is later, and the whole wait is at most nine timeouts.
fn is_in_time(asked_at: Timestamp, replied_at: Timestamp, now: Timestamp) -> bool {
    // An attempt that begins just before a limit still gets half a timeout. The 30 ms are three
    // ticks.
    let tolerance = TIMEOUT / 2 + Duration::from_millis(30);
    now.since(asked_at.max(replied_at)) <= TIMEOUT + tolerance
        && now.since(asked_at) <= 9 * TIMEOUT + tolerance
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn no_operation_gets_anothers_answer(
        // `fates` are those of the replies, in a cycle. `pauses` are the milliseconds after each
        // claim. Replies arrive in pieces of `cut` bytes.
        fates in proptest::collection::vec(any_fate(), 1..40),
        pauses in proptest::collection::vec(0_u64..60, 1..40),
        cut in 1_usize..50,
    ) {
        let mut now = Timestamp::from_millis(1_000);
        let mut context = Context::new(PREFIX.to_owned(), SCRIPTS, TIMEOUT);
        let mut pipeline = Pipeline::default();
        let mut stream = Stream::default();
        let mut asked: BTreeMap<u64, Timestamp> = BTreeMap::new();
        let mut answered: BTreeMap<u64, Answer> = BTreeMap::new();
        let mut fates = fates.into_iter().cycle();
        let mut pauses = pauses.into_iter();
        let (mut next_claim, mut replied_at) = (now, now);

        while asked.is_empty() || !pipeline.is_idle() || pauses.len() > 0 {
            let mut settled = Vec::new();
            // Submit the next claim if it is due.
            if now >= next_claim && let Some(pause) = pauses.next() {
                let ticket = asked.len() as u64 + 1;
                asked.insert(ticket, now);
                let command = Command::Operation { ticket, operation: claim(&claim_ref(ticket, 1)) };
                pipeline.submit(PendingCommand::new(command, now, &context));
                next_claim = now.after(Duration::from_millis(pause));
            }

            // Answer each command and apply its fault.
            let message = pipeline.next_message(&mut context, now);
            let mut rest = message.as_slice();
            while !rest.is_empty() {
                let (command, after) = decode(rest).unwrap();
                rest = after;
                stream.send(reply(&command), fates.next().unwrap(), now);
            }

            // Deliver the replies that are due, and tick every 10 ms. A stream that goes wrong is
            // replaced.
            let data = stream.take_arrived(now);
            let mut is_well_formed = !stream.ends;
            for piece in data.chunks(cut) {
                is_well_formed = is_well_formed && pipeline.on_data(piece.to_vec(), &mut context, now, &mut settled);
            }
            if now.as_millis().is_multiple_of(10) {
                is_well_formed &= pipeline.on_tick(&context, now, &mut settled);
            }
            if !is_well_formed {
                pipeline.on_end(Cause::NoAnswer, &mut context, now, &mut settled);
                stream = Stream::default();
            }

            for settled in settled {
                let Settled::Answered(ticket, answer, _) = settled else { panic!("{settled:?}") };
                let in_time = is_in_time(asked[&ticket], replied_at, now);
                prop_assert!(in_time, "{ticket}: {:?}", now.since(asked[&ticket]));
                match &answer {
                    Answer::Claim(Ok(claimed)) => {
                        prop_assert_eq!(claimed, &ClaimReply::Claimed { attempt: ticket as u32 });
                    }
                    Answer::Claim(Err(error)) => prop_assert_eq!(*error, StoreError::Unavailable),
                    Answer::NotSent => {}
                    Answer::Write(_) | Answer::UploadInterrupted => prop_assert!(false, "no write was asked for"),
                    Answer::ClaimedWithMark { .. } | Answer::Mark(_) | Answer::LookUp(_) => prop_assert!(false, "no claim has a mark"),
                }
                prop_assert!(answered.insert(ticket, answer).is_none(), "{} was answered twice", ticket);
            }

            // Only a claim's reply or NOSCRIPT shows that Redis answers. Both are found by 7 bytes.
            if data.windows(7).any(|word| word == b"claimed" || word == b"NOSCRIP") {
                replied_at = now;
            }
            now = now.after(Duration::from_millis(1));
        }

        prop_assert_eq!(answered.len(), asked.len());
    }
}
