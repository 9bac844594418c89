//! Reads the gRPC messages of a stream, and the commands in them.
//!
//! A budget is a semaphore that bounds bytes or commands.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use idempotency::store::redis::resp::{Value, decode};
use tokio::time::{Instant, timeout};

use crate::refusal::{MALFORMED, MESSAGE_TOO_LARGE, OfStream, UNFINISHED_MESSAGE};
use crate::settings::Limits;
use crate::state::{Budget, Permit};

/// A message begins with a flag for compression, and its length.
pub const HEADER_BYTES: usize = 5;

pub struct Message {
    pub bytes: Bytes,
    /// Counts its bytes in the budget.
    pub permit: Permit,
    /// When its header was read, which is before the wait for the budget.
    pub arrived_at: Instant,
}

pub struct Messages<B> {
    body: B,
    /// What is left of the latest chunk.
    rest: Bytes,
}

impl<B: Body<Data = Bytes> + Unpin> Messages<B> {
    pub const fn new(body: B) -> Self {
        Self {
            body,
            rest: Bytes::new(),
        }
    }

    /// Returns the next message with its permit from `budget`, or `None` at the end. The permit is
    /// taken whole and first, so that halves of messages can't use the budget up and wait for each
    /// other.
    pub async fn next(
        &mut self,
        limits: &Limits,
        budget: &Budget,
    ) -> Result<Option<Message>, OfStream> {
        let Some(header) = self.read_exact(HEADER_BYTES).await else {
            return Ok(None);
        };
        // The 0 says that the message is not compressed.
        let [0, a, b, c, d] = *header else {
            return Err(MALFORMED);
        };
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if length > limits.message_bytes {
            return Err(MESSAGE_TOO_LARGE);
        }

        let arrived_at = Instant::now();
        let permit = budget.take(length).await.ok_or(MESSAGE_TOO_LARGE)?;
        let message = timeout(limits.patience, self.read_exact(length))
            .await
            .map_err(|_| UNFINISHED_MESSAGE)?;

        Ok(message.map(|bytes| Message {
            bytes,
            permit,
            arrived_at,
        }))
    }

    /// Reads exactly `length` bytes, or returns `None` if the stream ends before them. It copies
    /// only if they span chunks.
    async fn read_exact(&mut self, length: usize) -> Option<Bytes> {
        let mut whole = BytesMut::new();
        while whole.len() < length {
            while self.rest.is_empty() {
                self.rest = self.body.frame().await?.ok()?.into_data().ok()?;
            }

            let missing = length - whole.len();
            let piece = self.rest.split_to(missing.min(self.rest.len()));
            if piece.len() == length {
                return Some(piece);
            }

            whole.reserve(missing);
            whole.extend_from_slice(&piece);
        }
        Some(whole.freeze())
    }
}

/// Takes the first command off `message`, and returns its words.
pub fn take_command<'a>(message: &mut &'a [u8]) -> Result<Vec<&'a [u8]>, OfStream> {
    let Ok((Value::Array(values), rest)) = decode(message) else {
        return Err(MALFORMED);
    };
    *message = rest;

    values
        .into_iter()
        .map(|value| {
            if let Value::Bulk(word) = value {
                Ok(word)
            } else {
                Err(MALFORMED)
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use idempotency::store::redis::resp::encode_command;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::script;

    type Command = Vec<Vec<u8>>;

    /// Reads bytes that arrive in chunks of `size`.
    fn read(bytes: &[u8], size: usize) -> (Vec<Command>, Result<(), OfStream>) {
        let chunks = bytes
            .chunks(size)
            .map(|chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk))));
        let mut messages = Messages::new(StreamBody::new(stream::iter(chunks)));
        let limits = Limits {
            message_bytes: 4096,
            ..Limits::default()
        };
        let (budget, mut commands) = (Budget::new(limits.message_bytes), Vec::new());

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        let end = runtime.block_on(async {
            while let Some(message) = messages.next(&limits, &budget).await? {
                let mut rest = &*message.bytes;
                while !rest.is_empty() {
                    let words = take_command(&mut rest)?;
                    assert!(script::check(&words, "").is_err());
                    commands.push(words.into_iter().map(<[u8]>::to_vec).collect());
                }
            }
            Ok(())
        });

        assert!(
            budget.try_take(limits.message_bytes).is_some(),
            "the budget is whole again"
        );
        (commands, end)
    }

    fn framed(messages: &[Vec<Command>]) -> Vec<u8> {
        let frame = |commands: &Vec<Command>| {
            let mut message = Vec::new();
            commands
                .iter()
                .for_each(|command| encode_command(&mut message, command));
            [
                &[0],
                &u32::try_from(message.len()).unwrap().to_be_bytes()[..],
                &message,
            ]
            .concat()
        };
        messages.iter().flat_map(frame).collect()
    }

    fn messages() -> impl Strategy<Value = Vec<Vec<Command>>> {
        vec(vec(vec(vec(any::<u8>(), 0..12), 0..6), 0..4), 1..4)
    }

    proptest! {
        #[test]
        fn commands_are_read_as_they_were_sent_in_any_chunks(messages in messages(), size in 1..200_usize) {
            prop_assert_eq!(read(&framed(&messages), size), (messages.concat(), Ok(())));
        }

        #[test]
        fn damaged_bytes_are_read_alike_in_any_chunks(
            messages in messages(),
            damage in vec((any::<usize>(), any::<u8>()), 1..6),
            cut in 0..8_usize,
            size in 1..200_usize,
        ) {
            let mut bytes = framed(&messages);
            let length = bytes.len();
            damage.into_iter().for_each(|(at, byte)| bytes[at % length] = byte);
            bytes.truncate(length.saturating_sub(cut));
            prop_assert_eq!(read(&bytes, size), read(&bytes, usize::MAX));
        }
    }
}
