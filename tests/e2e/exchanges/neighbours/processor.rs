//! A server for Envoy's `ext_proc` filter that changes nothing.
//!
//! For each request, Envoy opens a gRPC stream, and sends one message for each set of headers, each
//! body chunk, and the trailers.

use bytes::{Buf as _, Bytes, BytesMut};
use h2::server::SendResponse;
use prost::Message;

use testkit::grpc::{CONTENT_TYPE, PREFIX, field, frame};
use testkit::{Port, Server};

/// The authority of a filter that sends bodies in full duplex, and so needs each part back.
pub const DUPLEX: &str = "duplex";

/// `envoy.service.ext_proc.v3.ProcessingRequest`
#[derive(Message)]
struct ProcessingRequest {
    #[prost(bytes, optional, tag = "2")]
    request_headers: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = "3")]
    response_headers: Option<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    request_body: Option<Part>,
    #[prost(message, optional, tag = "5")]
    response_body: Option<Part>,
    #[prost(bytes, optional, tag = "6")]
    request_trailers: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = "7")]
    response_trailers: Option<Vec<u8>>,
}

/// `HttpBody` and `StreamedBodyResponse`
#[derive(Message)]
struct Part {
    #[prost(bytes, tag = "1")]
    body: Vec<u8>,
    #[prost(bool, tag = "2")]
    end_of_stream: bool,
}

pub fn start() -> Server {
    Server::start(Port::new().listen(), async |socket| {
        let Ok(mut connection) = h2::server::handshake(socket).await else {
            return;
        };
        while let Some(Ok((request, response))) = connection.accept().await {
            tokio::spawn(serve(request, response));
        }
    })
}

/// Answers the questions of one stream. Returns `None` if that breaks.
async fn serve(
    request: http::Request<h2::RecvStream>,
    mut response: SendResponse<Bytes>,
) -> Option<()> {
    let is_duplex = request.uri().host() == Some(DUPLEX);
    let head = http::Response::builder()
        .header("content-type", CONTENT_TYPE)
        .body(())
        .unwrap();
    let mut answers = response.send_response(head, false).ok()?;

    let (mut questions, mut unread) = (request.into_body(), BytesMut::new());
    while let Some(data) = questions.data().await {
        let data = data.ok()?;
        questions.flow_control().release_capacity(data.len()).ok()?;
        unread.extend(data);
        // A whole message has arrived: a flag, four bytes of length, and the content.
        while let Some(length) = unread
            .get(1..PREFIX)
            .map(|mut length| length.get_u32() as usize)
            && unread.len() >= PREFIX + length
        {
            let question =
                ProcessingRequest::decode(&unread.split_to(PREFIX + length)[PREFIX..]).unwrap();
            answers
                .send_data(frame(answer(question, is_duplex)).into(), false)
                .ok()?;
        }
    }

    answers
        .send_trailers(
            [("grpc-status".parse().unwrap(), 0.into())]
                .into_iter()
                .collect(),
        )
        .ok()
}

/// Returns a `ProcessingResponse`, whose fields 1 to 6 answer the six kinds of question. An empty
/// answer changes nothing.
fn answer(question: ProcessingRequest, is_duplex: bool) -> Vec<u8> {
    let of_body = |part: Part| {
        if is_duplex {
            // The part goes back as `response.body_mutation.streamed_response`.
            field(1, field(3, field(3, part.encode_to_vec())))
        } else {
            vec![]
        }
    };

    let kinds = [
        question.request_headers.map(|_| vec![]),
        question.response_headers.map(|_| vec![]),
        question.request_body.map(of_body),
        question.response_body.map(of_body),
        question.request_trailers.map(|_| vec![]),
        question.response_trailers.map(|_| vec![]),
    ];
    kinds
        .into_iter()
        .zip(1..)
        .find_map(|(content, number)| Some(field(number, content?)))
        .unwrap()
}
