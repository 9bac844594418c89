//! The requests and the byte streams that a worker sends through Envoy.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{CalloutError, CalloutId, Host as _, PipeId, PipeTarget};

use super::headers::assert_fits;
use super::{Call, FakeHost};

/// An HTTP request sent by the worker.
#[derive(Debug, Clone)]
pub struct Callout {
    pub id: CalloutId,
    pub cluster: String,
    pub lines: HeaderBlock,
    pub body: Vec<u8>,
    /// The callout's deadline.
    pub until: Timestamp,
}

impl Callout {
    /// Whether it asks if a service is up again.
    pub fn is_probe(&self) -> bool {
        self.lines.first("user-agent") == Some(b"envoy-idempotency-probe")
    }
}

/// A byte stream that the worker opened.
#[derive(Debug, Default)]
pub struct Pipe {
    /// Bytes sent but not yet consumed.
    pub sent: Vec<u8>,
    /// The proxy ended it. It keeps an entry until the worker closes it.
    pub has_ended: bool,
}

impl FakeHost {
    pub(super) fn start_callout(
        &mut self,
        cluster: &str,
        lines: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<CalloutId, CalloutError> {
        assert_eq!(
            self.callback, None,
            "a callout in a stream's callback: its answer goes with the stream"
        );
        assert!(
            !self.has_ended,
            "a callout of a worker that ends: its answer never comes"
        );
        assert!(
            timeout >= Duration::from_millis(1),
            "without a timeout a callout may last for ever"
        );

        let lines = HeaderBlock::from_pairs(lines.iter().copied());
        assert_fits(&lines);
        for name in [":method", ":path", ":authority"] {
            assert!(lines.first(name).is_some(), "a callout without {name}");
        }

        self.permit_callout()?;
        let id = CalloutId(self.callouts_sent + 1);
        let until = self.now().after(timeout);
        let callout = Callout {
            id,
            cluster: cluster.to_owned(),
            lines,
            body: body.to_vec(),
            until,
        };
        if self.has_no_host_for_probes && callout.is_probe() {
            return Err(CalloutError::Unreachable);
        }

        self.callouts_sent += 1;
        self.probes_sent += u32::from(callout.is_probe());
        self.callouts.push(callout);
        Ok(id)
    }

    pub(super) fn start_pipe(
        &mut self,
        PipeTarget { cluster, .. }: &PipeTarget,
    ) -> Result<PipeId, CalloutError> {
        assert_eq!(
            self.callback, None,
            "a pipe opened in a stream's callback: what arrives on it goes with the stream"
        );
        assert!(!self.has_ended && !cluster.is_empty());

        self.permit_callout()?;
        self.callouts_sent += 1;
        let id = PipeId(self.callouts_sent);
        self.pipes.insert(id, Pipe::default());
        Ok(id)
    }

    pub(super) fn send_on_pipe(&mut self, pipe: PipeId, bytes: &[u8]) {
        self.note(false);
        assert_ne!(
            self.delivers,
            Some(pipe),
            "if these were its last bytes, Envoy ends it within the call, and the VM traps"
        );
        let pipe = self.pipes.get_mut(&pipe).expect("a pipe that is open");
        assert!(!pipe.has_ended && !bytes.is_empty());
        pipe.sent.extend_from_slice(bytes);
    }

    fn permit_callout(&self) -> Result<(), CalloutError> {
        for refused in &self.refused {
            if let Call::Callout(error) = refused {
                return Err(*error);
            }
        }
        Ok(())
    }
}
