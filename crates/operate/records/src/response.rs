//! A response as an operator gives it.

/// A name in lower case, and its value.
pub type Line = (String, String);

/// The names by which errors refer to the parts of a response: options of the command, or fields of
/// a form. They are unrelated to a record's labels.
#[derive(Clone, Copy)]
pub struct Labels {
    pub status: &'static str,
    pub grpc_status: &'static str,
    pub grpc_message: &'static str,
    pub header: &'static str,
    pub trailer: &'static str,
    pub body: &'static str,
}

pub struct Response {
    pub status: u16,
    pub headers: Vec<Line>,
    /// `None` if none was given. For gRPC that differs from an empty message.
    pub body: Option<Vec<u8>>,
    pub trailers: Vec<Line>,
}

impl Response {
    /// Adds the content-type `default` if there is none, and returns the one that the response now
    /// has.
    pub fn ensure_content_type(&mut self, default: &str) -> String {
        if let Some((_, given)) = self.headers.iter().find(|(name, _)| name == "content-type") {
            return given.clone();
        }
        self.headers
            .push(("content-type".to_owned(), default.to_owned()));
        default.to_owned()
    }
}
