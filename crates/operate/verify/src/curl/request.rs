//! A request, from whichever source.

/// A request as its client sends it.
#[derive(Debug, Default)]
pub struct ClientRequest {
    pub method: String,
    /// Empty without a URL. The scheme decides which port is the default one.
    pub scheme: String,
    pub authority: String,
    /// Includes the query.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl ClientRequest {
    /// Adds the header of a line `name: value`. `None` if the line is not of that form.
    pub fn add_header_line(&mut self, line: &str) -> Option<()> {
        let (name, value) = line.split_once(':').filter(|(name, _)| !name.is_empty())?;
        self.headers
            .push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
        Some(())
    }

    /// Sets the scheme, the authority and the path. `None` if the URL has no host.
    pub fn set_url(&mut self, url: &str) -> Option<()> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        self.scheme = scheme.to_ascii_lowercase();

        let rest = rest.split('#').next()?;
        let end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at_checked(end)?;
        authority.clone_into(&mut self.authority);
        self.path = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/{path}")
        };

        (!authority.is_empty()).then_some(())
    }

    /// Adds a header, unless there is one of that name.
    pub fn add_header_if_absent(&mut self, name: &str, value: &str) {
        if !self.headers.iter().any(|(known, _)| known == name) {
            self.headers.push((name.to_owned(), value.to_owned()));
        }
    }

    pub fn append_query(&mut self, query: &str) {
        self.path
            .push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(query);
    }
}
