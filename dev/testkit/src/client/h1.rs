//! Raw HTTP/1.1 for the client and the raw upstream. It writes exact bytes and reads headers
//! unaltered and in order.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Result;
use super::message::{ClientError, Framing, HeaderLine, Request, Response};

/// The peer closed the connection, and did not reset it.
const END: &str = "end of stream";
/// The room for one read: of a head, and at most of a body whose length is known.
const MIN_READ: usize = 2 * 1024;
const MAX_READ: usize = 256 * 1024;

/// What is left of the response being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Head,
    Length(usize),
    ChunkSize,
    Chunk(usize),
    UntilClose,
    Done,
}

pub struct H1 {
    stream: TcpStream,
    unread: Vec<u8>,
    rest: Rest,
    head_only: bool,
    partial: Response,
}

impl H1 {
    pub async fn connect(addr: SocketAddr) -> Result<H1> {
        TcpStream::connect(addr)
            .await
            .map(H1::over)
            .map_err(|e| ClientError::Closed(e.to_string()))
    }

    pub(crate) fn over(stream: TcpStream) -> H1 {
        stream.set_nodelay(true).expect("TCP_NODELAY");
        H1 {
            stream,
            unread: vec![],
            rest: Rest::Head,
            head_only: false,
            partial: Response::default(),
        }
    }

    /// Reads a request line and headers. [`Self::read_response`] then reads the body.
    pub(crate) async fn read_request_head(&mut self) -> Result<(String, Vec<HeaderLine>)> {
        let (start, headers) = self.read_one_head().await?;
        let head = Response {
            status: 0,
            headers,
            ..Response::default()
        };
        self.rest = match self.body_framing(&head)? {
            Rest::UntilClose => Rest::Done,
            framed => framed,
        };
        Ok((start, head.headers))
    }

    /// Sends the request and reads its response. A connection that stays open can be used again.
    pub async fn send(&mut self, request: &Request) -> Result<Response> {
        // A server may respond and close early, so a response takes precedence over a write error.
        let written = self.write_request(request).await;
        match self.read_response().await {
            Err(ClientError::Closed(why)) => Err(written.err().unwrap_or(ClientError::Closed(why))),
            answer => answer,
        }
    }

    pub async fn write_request(&mut self, request: &Request) -> Result<()> {
        self.head_only = request.method == "HEAD";
        self.write_raw(&encode(request)).await
    }

    pub async fn write_raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream
            .write_all(bytes)
            .await
            .map_err(|e| ClientError::Closed(format!("writing: {e}")))
    }

    /// Reads the next response head, skipping 1xx responses.
    pub async fn read_head(&mut self) -> Result<Response> {
        assert_eq!(self.rest, Rest::Head, "the head was already read");
        loop {
            let (start, headers) = self.read_one_head().await?;
            let status = start
                .strip_prefix("HTTP/1.")
                .and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
            let head = Response {
                status: status.ok_or(ClientError::Malformed(start))?,
                headers,
                ..Response::default()
            };

            if head.status >= 200 || head.status == 101 {
                self.rest = self.body_framing(&head)?;
                self.partial = head.clone();
                return Ok(head);
            }
        }
    }

    /// Reads the next body chunk, or `None` at the end.
    pub async fn read_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            match self.rest {
                Rest::Head => panic!("read the head first"),
                Rest::Done | Rest::Length(0) => {
                    self.rest = Rest::Done;
                    return Ok(None);
                }
                Rest::Length(left) => {
                    let piece = self.take_some(left).await?;
                    self.rest = Rest::Length(left - piece.len());
                    return Ok(Some(piece));
                }
                Rest::UntilClose => {
                    if self.unread.is_empty() && !self.fill().await? {
                        self.rest = Rest::Done;
                        continue;
                    }
                    return self.take_some(usize::MAX).await.map(Some);
                }
                Rest::ChunkSize => {
                    let line = self.take_line().await?;
                    let digits = line.split(|&b| b == b';').next().unwrap_or_default();
                    let size = std::str::from_utf8(digits)
                        .ok()
                        .and_then(|digits| usize::from_str_radix(digits.trim(), 16).ok())
                        .ok_or_else(|| ClientError::Malformed(format!("chunk size {line:?}")))?;

                    if size == 0 {
                        self.partial.trailers =
                            Some(self.read_lines().await?).filter(|lines| !lines.is_empty());
                        self.rest = Rest::Done;
                    } else {
                        self.rest = Rest::Chunk(size);
                    }
                }
                Rest::Chunk(0) => {
                    self.take_line().await?;
                    self.rest = Rest::ChunkSize;
                }
                Rest::Chunk(left) => {
                    let piece = self.take_some(left).await?;
                    self.rest = Rest::Chunk(left - piece.len());
                    return Ok(Some(piece));
                }
            }
        }
    }

    /// Reads the rest of the response, leaving the connection reusable.
    pub async fn read_response(&mut self) -> Result<Response> {
        if self.rest == Rest::Head {
            self.read_head().await?;
        }
        while self.read_chunk().await?.is_some() {}
        self.rest = Rest::Head;
        Ok(std::mem::take(&mut self.partial))
    }

    /// Disconnects with a reset.
    pub fn abort(self) {
        self.stream.set_zero_linger().expect("SO_LINGER");
    }

    fn body_framing(&self, head: &Response) -> Result<Rest> {
        if self.head_only || head.status == 204 || head.status == 304 {
            return Ok(Rest::Done);
        }
        if head
            .header("transfer-encoding")
            .is_some_and(|v| v.to_ascii_lowercase().ends_with("chunked"))
        {
            return Ok(Rest::ChunkSize);
        }
        match head.header("content-length") {
            Some(length) => length
                .parse()
                .map(Rest::Length)
                .map_err(|_| ClientError::Malformed(format!("content-length {length}"))),
            None => Ok(Rest::UntilClose),
        }
    }

    async fn read_one_head(&mut self) -> Result<(String, Vec<HeaderLine>)> {
        if self.unread.is_empty() && !matches!(self.fill().await, Ok(true)) {
            return Err(ClientError::Closed("no byte came".into()));
        }
        let head = async { Ok((self.take_line().await?, self.read_lines().await?)) };
        match head.await {
            Ok((start, lines)) => Ok((String::from_utf8_lossy(&start).into_owned(), lines)),
            Err(ClientError::Truncated(_, why)) if why != END => Err(ClientError::Closed(why)),
            Err(ClientError::Truncated(..)) => {
                Err(ClientError::Malformed("the head was cut off".into()))
            }
            Err(other) => Err(other),
        }
    }

    /// Reads headers or trailers up to the empty line.
    async fn read_lines(&mut self) -> Result<Vec<HeaderLine>> {
        let mut lines = Vec::new();
        loop {
            let line = self.take_line().await?;
            if line.is_empty() {
                return Ok(lines);
            }
            lines.push(parse_line(&line)?);
        }
    }

    async fn take_line(&mut self) -> Result<Vec<u8>> {
        loop {
            if let Some(at) = self.unread.windows(2).position(|window| window == b"\r\n") {
                let mut line = self.take(at + 2);
                line.truncate(at);
                return Ok(line);
            }
            self.fill_or_truncated().await?;
        }
    }

    async fn take_some(&mut self, limit: usize) -> Result<Vec<u8>> {
        if self.unread.is_empty() {
            self.fill_or_truncated().await?;
        }
        let piece = self.take(limit.min(self.unread.len()));
        self.partial.body.extend_from_slice(&piece);
        Ok(piece)
    }

    /// Copies a slice, because a debug build collects an iterator byte by byte.
    fn take(&mut self, length: usize) -> Vec<u8> {
        let taken = self.unread[..length].to_vec();
        self.unread.drain(..length);
        taken
    }

    async fn fill_or_truncated(&mut self) -> Result<()> {
        if self.fill().await? {
            Ok(())
        } else {
            Err(self.truncated(END))
        }
    }

    /// Reads more bytes; false at the end of the stream.
    pub(crate) async fn fill(&mut self) -> Result<bool> {
        self.unread.reserve(if let Rest::Length(left) = self.rest {
            left.min(MAX_READ)
        } else {
            MIN_READ
        });
        match self.stream.read_buf(&mut self.unread).await {
            Ok(n) => Ok(n > 0),
            Err(e) => Err(self.truncated(&e.to_string())),
        }
    }

    fn truncated(&mut self, why: &str) -> ClientError {
        ClientError::Truncated(Box::new(std::mem::take(&mut self.partial)), why.to_owned())
    }
}

/// The request's bytes on the wire.
pub fn encode(request: &Request) -> Vec<u8> {
    let mut out = format!("{} {} HTTP/1.1\r\n", request.method, request.path).into_bytes();
    let given = |name: &str| {
        request
            .headers
            .iter()
            .any(|(n, _)| n.eq_ignore_ascii_case(name.as_bytes()))
    };
    if !given("host") {
        push_line(&mut out, b"host", request.authority.as_bytes());
    }
    for (name, value) in &request.headers {
        push_line(&mut out, name, value);
    }

    let chunked = matches!(request.framing, Framing::Chunks(_));
    if chunked {
        push_line(&mut out, b"transfer-encoding", b"chunked");
    } else if !given("content-length")
        && (request.framing == Framing::Length || !request.body.is_empty())
    {
        push_line(
            &mut out,
            b"content-length",
            request.body.len().to_string().as_bytes(),
        );
    }
    out.extend_from_slice(b"\r\n");

    for piece in request.pieces() {
        if chunked {
            out.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
            out.extend_from_slice(piece);
            out.extend_from_slice(b"\r\n");
        } else {
            out.extend_from_slice(piece);
        }
    }

    if chunked {
        out.extend_from_slice(b"0\r\n");
        for (name, value) in &request.trailers {
            push_line(&mut out, name, value);
        }
        out.extend_from_slice(b"\r\n");
    }
    out
}

pub(crate) fn push_line(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    for part in [name, b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

fn parse_line(line: &[u8]) -> Result<HeaderLine> {
    let colon = line
        .iter()
        .position(|&b| b == b':')
        .ok_or_else(|| ClientError::Malformed(String::from_utf8_lossy(line).into_owned()))?;
    Ok((
        line[..colon].to_vec(),
        line[colon + 1..].trim_ascii().to_vec(),
    ))
}
