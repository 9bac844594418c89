//! Decodes metadata values and `google.protobuf.Struct`, which Envoy passes in binary form (seen on
//! 1.40.0).

use super::json::Json;

/// Deeper nesting is refused; serde_json's own limit for JSON.
const MAX_DEPTH: u32 = 128;

/// Reads a serialized `google.protobuf.Struct` (`google/protobuf/struct.proto`). `None` for
/// anything else.
pub(crate) fn parse_struct(bytes: &[u8]) -> Option<Json> {
    read_struct(bytes, MAX_DEPTH)
}

/// Decodes one value from the `filter_metadata` of a serialized `envoy.config.core.v3.Metadata`.
/// `path` is a filter's name, followed by the names of members below it.
pub(crate) fn metadata_value(metadata: &[u8], path: &[&str]) -> Option<Json> {
    let (filter, path) = path.split_first()?;
    let (name, parents) = path.split_last()?;

    let mut members = map_value(metadata, filter)?;
    for parent in parents {
        // `Value.struct_value`
        members = bytes_field(map_value(members, parent)?, 5)?;
    }
    read_value(map_value(members, name)?, MAX_DEPTH)
}

/// Looks up `key` in the map in field 1. Each entry has its key in field 1 and its value in
/// field 2.
fn map_value<'a>(message: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let mut rest = message;
    while !rest.is_empty() {
        let field = take_field(&mut rest)?;
        if let (1, Wire::Bytes(entry)) = (field.number, field.value)
            && bytes_field(entry, 1).unwrap_or_default() == key.as_bytes()
        {
            return bytes_field(entry, 2);
        }
    }
    None
}

/// Returns the first length-delimited field with the number `wanted`.
fn bytes_field(message: &[u8], wanted: u64) -> Option<&[u8]> {
    let mut rest = message;
    while !rest.is_empty() {
        let field = take_field(&mut rest)?;
        if field.number == wanted
            && let Wire::Bytes(bytes) = field.value
        {
            return Some(bytes);
        }
    }
    None
}

fn read_struct(bytes: &[u8], levels_left: u32) -> Option<Json> {
    let levels_left = levels_left.checked_sub(1)?;

    let mut rest = bytes;
    let mut members = Vec::new();
    while !rest.is_empty() {
        let entry = take_item(&mut rest)?;
        members.push(read_entry(entry, levels_left)?);
    }

    // A protobuf map has no order. Sorting makes every Envoy write the same body for a refusal.
    members.sort_by(|(a, _), (b, _)| a.cmp(b));
    Some(Json::Object(members))
}

/// Decodes one entry of a `Struct`: its name in field 1, and its value in field 2.
fn read_entry(bytes: &[u8], levels_left: u32) -> Option<(String, Json)> {
    let mut rest = bytes;
    // Absent fields have their default: an empty name, and a value of no kind, which JSON writes as
    // null.
    let mut name = String::new();
    let mut value = Json::Null;

    while !rest.is_empty() {
        let field = take_field(&mut rest)?;
        match (field.number, field.value) {
            (1, Wire::Bytes(text)) => name = String::from_utf8(text.to_vec()).ok()?,
            (2, Wire::Bytes(inner)) => value = read_value(inner, levels_left)?,
            _ => return None,
        }
    }

    Some((name, value))
}

/// Decodes a `google.protobuf.Value`. The field numbers are those of its `kind`.
fn read_value(bytes: &[u8], levels_left: u32) -> Option<Json> {
    let mut rest = bytes;
    let mut value = Json::Null;

    while !rest.is_empty() {
        let field = take_field(&mut rest)?;
        value = match (field.number, field.value) {
            (1, Wire::Varint(_)) => Json::Null,
            (2, Wire::Fixed64(bits)) => Json::Float(f64::from_bits(bits)),
            (3, Wire::Bytes(text)) => Json::Text(String::from_utf8(text.to_vec()).ok()?),
            (4, Wire::Varint(flag)) => Json::Bool(flag != 0),
            (5, Wire::Bytes(inner)) => read_struct(inner, levels_left)?,
            (6, Wire::Bytes(inner)) => read_list(inner, levels_left)?,
            _ => return None,
        };
    }

    Some(value)
}

fn read_list(bytes: &[u8], levels_left: u32) -> Option<Json> {
    let levels_left = levels_left.checked_sub(1)?;

    let mut rest = bytes;
    let mut items = Vec::new();
    while !rest.is_empty() {
        let item = take_item(&mut rest)?;
        items.push(read_value(item, levels_left)?);
    }

    Some(Json::List(items))
}

struct Field<'a> {
    number: u64,
    value: Wire<'a>,
}

enum Wire<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
}

/// Takes an item of the repeated field 1, which is all that a `Struct` or a `ListValue` has.
fn take_item<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let field = take_field(rest)?;
    match (field.number, field.value) {
        (1, Wire::Bytes(item)) => Some(item),
        _ => None,
    }
}

/// Decodes the next field and advances `rest`. The low three bits of its tag are the wire type, and
/// the others are its number.
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<Field<'a>> {
    let tag = take_varint(rest)?;
    let value = match tag & 7 {
        0 => Wire::Varint(take_varint(rest)?),
        1 => {
            let (bits, after) = rest.split_first_chunk::<8>()?;
            *rest = after;
            Wire::Fixed64(u64::from_le_bytes(*bits))
        }
        2 => {
            let length = usize::try_from(take_varint(rest)?).ok()?;
            let (bytes, after) = rest.split_at_checked(length)?;
            *rest = after;
            Wire::Bytes(bytes)
        }
        _ => return None,
    };

    Some(Field {
        number: tag >> 3,
        value,
    })
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first()?;
        *rest = after;
        value |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_struct_captured_from_envoy_is_parsed() {
        // {"v":[1,"x"]}, as Envoy 1.40.0 hands it over.
        let bytes = [
            0x0a, 0x17, 0x0a, 0x01, 0x76, 0x12, 0x12, 0x32, 0x10, 0x0a, 0x09, 0x11, 0, 0, 0, 0, 0,
            0, 0xf0, 0x3f, 0x0a, 0x03, 0x1a, 0x01, 0x78,
        ];
        let list = Json::List(vec![Json::Float(1.0), Json::Text("x".to_owned())]);
        assert_eq!(
            parse_struct(&bytes),
            Some(Json::Object(vec![("v".to_owned(), list)]))
        );
    }

    #[test]
    fn deep_nesting_is_refused() {
        let mut bytes = vec![0x08, 0x00];
        for _ in 0..200 {
            // A list with this item, and a value that is this list.
            for field in [1, 6] {
                prost::encoding::bytes::encode(field, &std::mem::take(&mut bytes), &mut bytes);
            }
        }
        assert_eq!(read_value(&bytes, MAX_DEPTH), None);
    }
}
