//! A worker that sends operations.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::store::redis::script::Scripts;
use idempotency::store::redis::{
    Answer, Cause, Command, Context, Operation, PendingCommand, Pipeline, SCRIPTS, Settled,
};
use idempotency::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};

use super::Call;
pub use crate::record::{
    LEASE, LIFE, PREFIX, claim, claim_for, claim_ref, complete, name, response,
};
use crate::redis::RedisServer;

pub const TIMEOUT: Duration = Duration::from_millis(250);

/// A worker with one stream to Redis.
pub struct Worker<'a> {
    pub redis: &'a RedisServer,
    pub pipeline: Pipeline,
    pub context: Context,
    pub now: Timestamp,
    call: Call,
    tickets: u64,
}

impl<'a> Worker<'a> {
    pub fn for_server(redis: &'a RedisServer) -> Self {
        Self::through(redis, RedisServer::call)
    }

    /// A worker whose commands `call` carries.
    pub fn through(redis: &'a RedisServer, call: Call) -> Self {
        Self::with_scripts(redis, call, SCRIPTS)
    }

    pub fn with_scripts(redis: &'a RedisServer, call: Call, scripts: Scripts) -> Self {
        let mut context = Context::new(PREFIX.to_owned(), scripts, TIMEOUT);
        if scripts != SCRIPTS {
            context.send_identity();
        }
        Self {
            redis,
            pipeline: Pipeline::default(),
            context,
            now: Timestamp::from_millis(1_000),
            call,
            tickets: 0,
        }
    }

    pub fn submit(&mut self, operation: Operation) -> u64 {
        self.tickets += 1;
        let command = Command::Operation {
            ticket: self.tickets,
            operation,
        };
        self.pipeline
            .submit(PendingCommand::new(command, self.now, &self.context));
        self.tickets
    }

    /// Sends the queued operations and returns the raw replies.
    pub fn send(&mut self) -> Vec<u8> {
        let message = self.pipeline.next_message(&mut self.context, self.now);
        (self.call)(self.redis, &message)
    }

    /// Delivers replies to the worker.
    pub fn receive(&mut self, replies: &[u8]) -> Vec<(u64, Answer)> {
        let mut settled = Vec::new();
        if !self
            .pipeline
            .on_data(replies.to_vec(), &mut self.context, self.now, &mut settled)
        {
            self.pipeline
                .on_end(Cause::StrayReply, &mut self.context, self.now, &mut settled);
        }
        answers(settled)
    }

    /// Ends the stream with operations pending.
    pub fn lose(&mut self) -> Vec<(u64, Answer)> {
        let mut settled = Vec::new();
        self.pipeline
            .on_end(Cause::NoAnswer, &mut self.context, self.now, &mut settled);
        answers(settled)
    }

    /// Runs until all queued operations are answered.
    pub fn run_all(&mut self) -> Vec<(u64, Answer)> {
        let mut answers = Vec::new();
        while !self.pipeline.is_idle() {
            let replies = self.send();
            answers.extend(self.receive(&replies));
        }
        answers
    }

    pub fn run(&mut self, operation: Operation) -> Answer {
        let ticket = self.submit(operation);
        only(self.run_all(), ticket)
    }

    pub fn claim(&mut self, operation: Operation) -> Result<ClaimReply, StoreError> {
        claim_reply(self.run(operation))
    }

    pub fn write(&mut self, claim_ref: &ClaimRef, write: Write) -> Result<WriteReply, StoreError> {
        write_reply(self.run(Operation::Write(*claim_ref, write)))
    }
}

pub fn answers(settled: Vec<Settled>) -> Vec<(u64, Answer)> {
    let answer = |settled| match settled {
        Settled::Answered(ticket, answer, _) => (ticket, answer),
        other @ (Settled::Eviction(_)
        | Settled::RingAppended(_)
        | Settled::Again(_)
        | Settled::Misdelivered(_)) => {
            panic!("{other:?}")
        }
    };
    settled.into_iter().map(answer).collect()
}

pub fn only(answers: Vec<(u64, Answer)>, ticket: u64) -> Answer {
    let [(answered, answer)] = <[_; 1]>::try_from(answers).expect("one answer");
    assert_eq!(answered, ticket);
    answer
}

pub fn claim_reply(answer: Answer) -> Result<ClaimReply, StoreError> {
    let Answer::Claim(reply) = answer else {
        panic!("{answer:?}")
    };
    reply
}

pub fn write_reply(answer: Answer) -> Result<WriteReply, StoreError> {
    match answer {
        Answer::Write(reply) => reply,
        Answer::UploadInterrupted => Err(StoreError::Unavailable),
        answer @ (Answer::Claim(_)
        | Answer::ClaimedWithMark { .. }
        | Answer::Mark(_)
        | Answer::LookUp(_)
        | Answer::NotSent) => panic!("{answer:?}"),
    }
}
