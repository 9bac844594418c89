//! The parameters of headers such as `Content-Type` and `Content-Disposition`.

type Parameter = (Vec<u8>, Vec<u8>);

/// Splits a header into value and parameters (RFC 9110 section 5.6.6). Lower-cases the value and names, and strips spaces and quotes.
pub(crate) fn split_parameters(line: &[u8]) -> (Vec<u8>, Vec<Parameter>) {
    let (mut parts, mut part) = (Vec::new(), (Vec::new(), Vec::new()));
    let (mut in_name, mut is_quoted, mut is_escaped) = (true, false, false);
    for byte in line.iter().chain(b";") {
        match byte {
            b'=' if in_name => in_name = false,
            b'"' if !is_escaped => is_quoted = !is_quoted,
            b'\\' if is_quoted && !is_escaped => is_escaped = true,
            b' ' | b'\t' | b'\r' if !is_quoted => {}
            b';' if !is_quoted => {
                parts.push(std::mem::take(&mut part));
                in_name = true;
            }
            _ => {
                is_escaped = false;
                if in_name {
                    part.0.push(byte.to_ascii_lowercase())
                } else {
                    part.1.push(*byte)
                }
            }
        }
    }
    let (value, _) = if parts.is_empty() {
        part
    } else {
        parts.remove(0)
    };
    (value, parts)
}
