//! The filter's own encoder, and the ways on which its commands reach a database.
//!
//! `say` and `batch` work directly on a connection. `submit` and `replies` go through an engine,
//! which is the thread that gathers commands into batches.

use std::sync::mpsc::{self, Receiver};

use idempotency::clock::Timestamp;
use idempotency::store::redis::resp::{Value, decode};
use idempotency::store::redis::script::{self, COMPACT_SCRIPTS, Script, Scripts};
use idempotency::store::redis::{
    Answer, Cause, Command, Context, Operation, PendingCommand, Pipeline, SCRIPTS,
};
use idempotency_sql_store::{Backend, Batches, Call, Engine, Error, Outcome, encode_reply};
use testkit::PATIENCE;
use testkit::redis_store::fixture::{PREFIX, TIMEOUT, answers, only};

/// The scripts for hash records, and those for compact ones.
pub const FORMS: [Scripts; 2] = [SCRIPTS, COMPACT_SCRIPTS];
/// The filter's clock stands still, so nothing times out.
const NOW: Timestamp = Timestamp::from_millis(1_000);

/// A command as `EVALSHA`, the script's digest, the number of keys, the key, and the arguments.
pub type Words = Vec<Vec<u8>>;

/// The filter's side of a stream to the store, without a network.
pub struct Filter {
    pipeline: Pipeline,
    context: Context,
}

impl Filter {
    pub fn new(scripts: Scripts) -> Self {
        let mut context = Context::new(PREFIX.to_owned(), scripts, TIMEOUT);
        if scripts != SCRIPTS {
            context.send_identity();
        }
        context.may_be_database = true;
        Self {
            pipeline: Pipeline::default(),
            context,
        }
    }

    pub fn submit(&mut self, operation: Operation, suspects_outage: bool) {
        let mut job = PendingCommand::new(
            Command::Operation {
                ticket: 1,
                operation,
            },
            NOW,
            &self.context,
        );
        if suspects_outage {
            job.suspect_outage();
        }
        self.pipeline.submit(job);
    }

    /// The commands of the filter's next message.
    pub fn send(&mut self) -> Vec<Words> {
        let message = self.pipeline.next_message(&mut self.context, NOW);
        arrays(&message)
    }

    /// Returns the operations that these replies end, each with its ticket.
    pub fn receive(&mut self, replies: &[Vec<u8>]) -> Vec<(u64, Answer)> {
        let mut settled = Vec::new();
        assert!(
            self.pipeline
                .on_data(replies.concat(), &mut self.context, NOW, &mut settled)
        );
        answers(settled)
    }

    /// Ends its stream before the replies arrive.
    pub fn lose(&mut self) -> Vec<(u64, Answer)> {
        let mut settled = Vec::new();
        self.pipeline
            .on_end(Cause::NoAnswer, &mut self.context, NOW, &mut settled);
        answers(settled)
    }

    /// Runs the one operation that was submitted to its end.
    pub fn finish(&mut self, mut store: impl FnMut(&[Words]) -> Vec<Vec<u8>>) -> Answer {
        let mut answers = Vec::new();
        while !self.pipeline.is_idle() {
            let replies = store(&self.send());
            answers.extend(self.receive(&replies));
        }
        only(answers, 1)
    }

    pub fn run(&mut self, operation: Operation, engine: &Engine) -> Answer {
        self.submit(operation, false);
        self.finish(|commands| replies(engine, commands))
    }
}

/// An operation in one command, without a deadline.
pub fn command(operation: &Operation) -> Words {
    // The nonce, which the reply repeats, is 7.
    let words = operation.argv(PREFIX, &SCRIPTS, script::Call::Name, 7, u64::MAX);
    words.iter().map(|word| word.to_vec()).collect()
}

/// Each script with the name of its operation.
pub fn scripts() -> impl Iterator<Item = (&'static str, Script)> {
    FORMS.into_iter().flat_map(
        |Scripts {
             claim,
             renew,
             complete,
             fail,
             release,
             upload,
             download,
             mark,
             look_up,
         }| {
            let names = [
                "claim", "renew", "complete", "fail", "release", "upload", "download", "mark",
                "look-up",
            ];
            names.into_iter().zip([
                claim, renew, complete, fail, release, upload, download, mark, look_up,
            ])
        },
    )
}

pub fn operation_of(words: &Words) -> &'static str {
    scripts()
        .find(|(_, script)| script.sha1.as_bytes() == words[1])
        .unwrap()
        .0
}

/// The command as the engine takes it.
pub fn call(words: &Words) -> Option<Call> {
    Call::decode(
        operation_of(words),
        &words[3..].iter().map(Vec::as_slice).collect::<Vec<_>>(),
    )
}

/// Splits commands or replies.
pub fn arrays(mut bytes: &[u8]) -> Vec<Words> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let Ok((Value::Array(values), rest)) = decode(bytes) else {
            panic!("{}", bytes.escape_ascii())
        };
        let word = |value| {
            if let Value::Bulk(word) = value {
                word.to_vec()
            } else {
                panic!("{value:?}")
            }
        };
        all.push(values.into_iter().map(word).collect());
        bytes = rest;
    }
    all
}

/// The beginning of each word.
pub fn shown(words: &[Vec<u8>]) -> String {
    let short = |word: &Vec<u8>| word[..word.len().min(24)].escape_ascii().to_string();
    words.iter().map(short).collect::<Vec<_>>().join(" ")
}

/// A reply without its nonce and its time.
pub fn said(reply: &[u8]) -> String {
    shown(&arrays(reply)[0][2..])
}

/// Carries the commands out as one batch.
pub fn batch(
    batches: &mut Batches,
    backend: &mut dyn Backend,
    commands: &[Words],
) -> Vec<Result<Vec<u8>, Error>> {
    let calls = commands.iter().map(|words| call(words).unwrap());
    let (nonces, jobs): (Vec<_>, Vec<_>) =
        calls.map(|call| (call.nonce, call.job.unwrap())).unzip();
    let mut replies = vec![None; jobs.len()];
    let _ = batches.run(backend, &jobs, &mut |index, answer| {
        let reply = answer.map(|(reply, now)| encode_reply(nonces[index], now.store, &reply));
        assert!(
            replies[index].replace(reply).is_none(),
            "a job is answered once"
        );
    });
    replies
        .into_iter()
        .map(|reply| reply.expect("each job is answered"))
        .collect()
}

/// What a batch of these operations says, or the kind of each error.
pub fn say(backend: &mut dyn Backend, operations: &[Operation]) -> Vec<String> {
    let commands: Vec<_> = operations.iter().map(command).collect();
    let replies = batch(&mut Batches::default(), backend, &commands).into_iter();
    replies
        .map(|reply| reply.map_or_else(|error| format!("{:?}", error.kind), |it| said(&it)))
        .collect()
}

pub fn submit(engine: &Engine, words: &Words) -> Receiver<Outcome> {
    let (sender, outcome) = mpsc::channel();
    engine.submit(
        call(words).unwrap(),
        PATIENCE,
        Box::new(move |it| drop(sender.send(it))),
    );
    outcome
}

pub fn reply(outcome: &Receiver<Outcome>) -> Vec<u8> {
    match outcome.recv_timeout(PATIENCE).unwrap() {
        Outcome::Reply(reply) => reply,
        other @ (Outcome::Unsent | Outcome::Full | Outcome::Unknown) => panic!("{other:?}"),
    }
}

pub fn replies(engine: &Engine, commands: &[Words]) -> Vec<Vec<u8>> {
    commands
        .iter()
        .map(|words| submit(engine, words))
        .collect::<Vec<_>>()
        .iter()
        .map(reply)
        .collect()
}
