//! A response as an operator gives it.

/// A name in lower case, and its value.
pub type Line = (String, String);

/// What the operator knows the parts of a response as: options of the command, or fields of a form.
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
    /// Returns the content-type, which becomes `default` if there is none.
    pub fn content_type_or(&mut self, default: &str) -> String {
        if let Some((_, given)) = self.headers.iter().find(|(name, _)| name == "content-type") {
            return given.clone();
        }
        self.headers
            .push(("content-type".to_owned(), default.to_owned()));
        default.to_owned()
    }
}
