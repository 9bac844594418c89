//! What a body reader and a filter tell each other. They may be of different releases.

/// The name of the filter state.
pub const STATE: &str = "idempotency_body_reader";

/// An offer has the reader's version, and an ask the one that both speak. A later reader must serve
/// the asks of all earlier versions, and may only append fields to its offer. An earlier reader
/// ignores fields that are appended to an ask.
const VERSION: u64 = 1;

/// The value of [`STATE`]. A chain may have several readers, and the last one in front of a filter
/// serves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// This reader has seen the head, and nothing of the body.
    Offer {
        reader: u64,
    },
    Ask {
        reader: u64,
        ask: Ask,
    },
    /// The body began before any filter asked for it.
    Passed,
}

/// What a filter wants of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ask {
    /// The shared queue for the reports. Its id is valid in every VM of the process.
    pub queue: u32,
    pub exchange: u64,
    /// A longer body is not copied.
    pub max_bytes: u64,
    /// How many of the first bytes are reported before the end.
    pub start_bytes: usize,
}

impl State {
    pub fn encode(self) -> String {
        match self {
            Self::Offer { reader } => format!("offer {VERSION} {reader}"),
            Self::Ask { reader, ask } => {
                let Ask {
                    queue,
                    exchange,
                    max_bytes,
                    start_bytes,
                } = ask;
                let text = format!("ask {VERSION} {reader} {queue} {exchange} {max_bytes}");
                if start_bytes == 0 {
                    text
                } else {
                    format!("{text} {start_bytes}")
                }
            }
            Self::Passed => "passed".to_owned(),
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(bytes).ok()?.split(' ');
        let kind = words.next()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        let version = number();

        match (kind, version) {
            ("offer", Some(VERSION..)) => Some(Self::Offer { reader: number()? }),
            ("ask", Some(VERSION)) => Some(Self::Ask {
                reader: number()?,
                ask: Ask {
                    queue: number()?.try_into().ok()?,
                    exchange: number()?,
                    max_bytes: number()?,
                    start_bytes: number().unwrap_or(0).try_into().ok()?,
                },
            }),
            ("passed", _) => Some(Self::Passed),
            _ => None,
        }
    }
}

/// How far a body has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// More is expected, or it is too long.
    Partial = 0,
    Ended = 1,
    EndedWithTrailers = 2,
}

/// A reader's message to a filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BodyReport {
    pub exchange: u64,
    /// The bytes that have arrived so far.
    pub size: u64,
    pub progress: Progress,
    /// All of a body that has ended, unless Envoy refused to return it. Before that, as much of
    /// [`Ask::start_bytes`] as has arrived.
    pub body: Vec<u8>,
}

impl BodyReport {
    /// Serializes the report. The other fields are appended to the body, so that it stays in place.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = self.body;
        bytes.reserve_exact(2 * size_of::<u64>() + 1);
        bytes.extend(self.exchange.to_le_bytes());
        bytes.extend(self.size.to_le_bytes());
        bytes.push(self.progress as u8);
        bytes
    }

    pub fn decode(mut bytes: Vec<u8>) -> Option<Self> {
        let (progress, rest) = bytes.split_last()?;
        let (rest, size) = rest.split_last_chunk()?;
        let (body, exchange) = rest.split_last_chunk()?;

        let progress = [
            Progress::Partial,
            Progress::Ended,
            Progress::EndedWithTrailers,
        ]
        .into_iter()
        .find(|known| *known as u8 == *progress)?;
        let exchange = u64::from_le_bytes(*exchange);
        let size = u64::from_le_bytes(*size);

        bytes.truncate(body.len());
        Some(Self {
            exchange,
            size,
            progress,
            body: bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_form() {
        let ask = |start_bytes| State::Ask {
            reader: 7,
            ask: Ask {
                queue: 2,
                exchange: 3,
                max_bytes: 4,
                start_bytes,
            },
        };
        for (state, text) in [
            (State::Offer { reader: 7 }, "offer 1 7"),
            (ask(0), "ask 1 7 2 3 4"),
            (ask(5), "ask 1 7 2 3 4 5"),
            (State::Passed, "passed"),
        ] {
            assert_eq!(
                (&*state.encode(), State::decode(text.as_bytes())),
                (text, Some(state))
            );
        }

        let report = BodyReport {
            exchange: 3,
            size: 2,
            progress: Progress::Ended,
            body: b"hi".to_vec(),
        };
        let bytes = b"hi\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01";
        assert_eq!(report.clone().encode(), bytes);
        assert_eq!(BodyReport::decode(bytes.to_vec()), Some(report));
    }

    #[test]
    fn the_offer_of_a_later_reader_is_understood_and_nonsense_is_not() {
        assert_eq!(
            State::decode(b"offer 2 7 more"),
            Some(State::Offer { reader: 7 })
        );

        for text in [
            &b""[..],
            b"offer",
            b"offer 0 7",
            b"ask 2 7 2 3 4",
            b"ask 1 7 4294967296 3 4",
            b"\xff",
        ] {
            assert_eq!(State::decode(text), None);
        }

        // A report has at least 17 bytes, and no progress has the number 9.
        assert_eq!(BodyReport::decode(vec![0; 16]), None);
        assert_eq!(BodyReport::decode(vec![9; 17]), None);
    }
}
