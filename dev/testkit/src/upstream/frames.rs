//! A minimal HTTP/2 upstream that ignores headers and answers with raw frames. It is much faster
//! than a full server.

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::{Port, Server};

// The types of frames.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
const PING: u8 = 6;

// Their flags.
pub const NO_FLAGS: u8 = 0;
pub const END_STREAM: u8 = 1;
const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// `answer` receives the stream of each whole request, and returns frames.
pub fn start(answer: impl Fn(u32) -> Vec<u8> + Clone + Send + 'static) -> Server {
    Server::start(Port::new().listen(), move |stream| {
        serve(stream, answer.clone())
    })
}

/// One frame (RFC 9113, section 4.1).
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A response with `:status 200` and `content-length`, by the static table (RFC 7541, appendix A).
pub fn ok(stream: u32, body: &[u8]) -> Vec<u8> {
    let length = body.len().to_string();
    let head = [&[0x88, 0x0f, 0x0d, length.len() as u8], length.as_bytes()].concat();
    [
        frame(HEADERS, END_HEADERS, stream, &head),
        frame(DATA, END_STREAM, stream, body),
    ]
    .concat()
}

async fn serve(stream: TcpStream, answer: impl Fn(u32) -> Vec<u8>) -> std::io::Result<()> {
    let mut stream = BufReader::with_capacity(256 * 1024, stream);
    // Read the client's preface and reply with empty settings.
    stream.read_exact(&mut [0; 24]).await?;
    let mut out = frame(SETTINGS, NO_FLAGS, 0, &[]);
    loop {
        // Batch the responses to pipelined requests.
        if stream.buffer().is_empty() {
            stream.write_all(&std::mem::take(&mut out)).await?;
        }
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let [a, b, c, kind, flags, id @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).await?;
        out.extend(match kind {
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, &payload),
            HEADERS | DATA if flags & END_STREAM != 0 => answer(u32::from_be_bytes(id)),
            _ => continue,
        });
    }
}
