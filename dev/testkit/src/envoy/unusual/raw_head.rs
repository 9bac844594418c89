//! Sends a request over HTTP/2 with a head that the `h2` crate would refuse to send.
//!
//! The client sends a placeholder through a relay, which replaces the first HEADERS frame.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::client::Framing;
use crate::frames::frame;
use crate::{ClientError, Port, Protocol, Request, Response, Server, send_once};

const PREFACE_BYTES: usize = 24;
const MAX_FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

pub(super) async fn send(proxy: SocketAddr, request: &Request) -> Result<Response, ClientError> {
    let block = header_block(request);
    let relay = Server::start(Port::new().listen(), move |client| {
        relay(client, proxy, block.clone())
    });

    let placeholder = Request {
        body: request.body.clone(),
        framing: request.framing.clone(),
        trailers: request.trailers.clone(),
        ..Request::post("/")
    };
    send_once(relay.addr, Protocol::Http2, &placeholder).await
}

async fn relay(client: TcpStream, proxy: SocketAddr, block: Vec<u8>) -> io::Result<()> {
    let proxy = TcpStream::connect(proxy).await?;
    proxy.set_nodelay(true)?;
    let (from_client, mut to_client) = client.into_split();
    let (mut from_proxy, to_proxy) = proxy.into_split();

    let respond = async {
        // A reset by the proxy must end the client's connection, too.
        let _ = tokio::io::copy(&mut from_proxy, &mut to_client).await;
        to_client.shutdown().await
    };
    let (sent, received) = tokio::join!(replace_head(from_client, to_proxy, &block), respond);
    sent.and(received)
}

async fn replace_head(
    mut client: OwnedReadHalf,
    mut proxy: OwnedWriteHalf,
    block: &[u8],
) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    proxy.write_all(&preface).await?;

    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let stream = u32::from_be_bytes(stream);
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        client.read_exact(&mut payload).await?;

        if kind == HEADERS {
            proxy
                .write_all(&header_frames(block, flags & END_STREAM, stream))
                .await?;
            break;
        }
        proxy
            .write_all(&frame(kind, flags, stream, &payload))
            .await?;
    }

    tokio::io::copy(&mut client, &mut proxy).await.map(drop)
}

fn header_frames(block: &[u8], first_flags: u8, stream: u32) -> Vec<u8> {
    let last = (block.len() - 1) / MAX_FRAME_BYTES;
    let mut frames = Vec::new();

    for (index, fragment) in block.chunks(MAX_FRAME_BYTES).enumerate() {
        let end = if index == last { END_HEADERS } else { 0 };
        frames.extend(match index {
            0 => frame(HEADERS, first_flags | end, stream, fragment),
            _ => frame(CONTINUATION, end, stream, fragment),
        });
    }

    frames
}

fn header_block(request: &Request) -> Vec<u8> {
    let mut block = Vec::new();
    push_field(&mut block, b":method", request.method.as_bytes());
    push_field(&mut block, b":scheme", b"http");
    push_field(&mut block, b":authority", request.authority.as_bytes());
    push_field(&mut block, b":path", request.path.as_bytes());

    for (name, value) in &request.headers {
        push_field(&mut block, name, value);
    }
    if request.framing == Framing::Length {
        push_field(
            &mut block,
            b"content-length",
            request.body.len().to_string().as_bytes(),
        );
    }

    block
}

/// A literal field without indexing (RFC 7541, section 6.2.2).
fn push_field(block: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    block.push(0);

    for text in [name, value] {
        push_length(block, text.len());
        block.extend_from_slice(text);
    }
}

/// An integer with a prefix of 7 bits (RFC 7541, section 5.1).
fn push_length(block: &mut Vec<u8>, length: usize) {
    let Some(mut rest) = length.checked_sub(127) else {
        return block.push(length as u8);
    };

    block.push(127);
    while rest >= 128 {
        block.push((rest % 128) as u8 | 128);
        rest /= 128;
    }
    block.push(rest as u8);
}
