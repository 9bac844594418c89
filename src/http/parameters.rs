//! The parameters of headers such as `Content-Type` and `Content-Disposition`.

/// A name and its value.
type Parameter = (Vec<u8>, Vec<u8>);

/// Splits a header into value and parameters (RFC 9110 section 5.6.6). Lower-cases the value and
/// names, and strips spaces and quotes.
pub(crate) fn split_parameters(line: &[u8]) -> (Vec<u8>, Vec<Parameter>) {
    // The header's value is read as a first parameter, of which only the name counts.
    let mut parameters = Vec::new();
    let mut name = Vec::new();
    let mut value = Vec::new();
    let mut in_name = true;
    let mut is_quoted = false;
    let mut is_escaped = false;

    // The added semicolon ends the last parameter.
    for byte in line.iter().chain(b";") {
        match byte {
            b'=' if in_name => in_name = false,
            b'"' if !is_escaped => is_quoted = !is_quoted,
            b'\\' if is_quoted && !is_escaped => is_escaped = true,
            b' ' | b'\t' | b'\r' if !is_quoted => {}
            b';' if !is_quoted => {
                parameters.push((std::mem::take(&mut name), std::mem::take(&mut value)));
                in_name = true;
            }
            _ => {
                is_escaped = false;
                if in_name {
                    name.push(byte.to_ascii_lowercase());
                } else {
                    value.push(*byte);
                }
            }
        }
    }

    // A quote that is never closed has swallowed the final semicolon.
    if parameters.is_empty() {
        return (name, parameters);
    }

    let (header_value, _) = parameters.remove(0);
    (header_value, parameters)
}
