//! Writes the fields of small protobuf messages.

/// Encodes a length-delimited protobuf field whose `number` is below 16.
pub fn delimited_field(number: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    const LENGTH_DELIMITED: u8 = 2;
    let mut bytes = vec![number << 3 | LENGTH_DELIMITED];
    push_varint(&mut bytes, value.as_ref().len());
    bytes.extend_from_slice(value.as_ref());
    bytes
}

pub fn push_varint(bytes: &mut Vec<u8>, mut number: usize) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            bytes.push(low);
            return;
        }
        bytes.push(low | 0x80);
    }
}
