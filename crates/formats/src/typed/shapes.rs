//! PostgreSQL's geometric types other than `point`, which Debezium sends as structs since version 3.7.

use super::logical::bytes;
use crate::json;

const WKB_LITTLE_ENDIAN: u8 = 1;
const WKB_LINE_STRING: u32 = 2;
const WKB_POLYGON: u32 = 3;

/// The input syntax of the type that the struct stands for. `None` if it is none of them.
pub(super) fn decode(raw: &str) -> Option<String> {
    let text = |path: &[&str]| member(raw, path).map(|value| value.trim_matches('"'));
    if let Some(radius) = text(&["radius"]) {
        return Some(format!("<({},{}),{radius}>", text(&["center", "x"])?, text(&["center", "y"])?));
    }
    let Some(wkb) = member(raw, &["wkb"]) else {
        return Some(format!("{{{},{},{}}}", text(&["a"])?, text(&["b"])?, text(&["c"])?));
    };
    let points = wkb_points(&bytes(&serde_json::from_str::<String>(wkb).ok()?)?)?;
    match (text(&["extensions", "type"])?, points.as_slice()) {
        ("lseg", [_, _]) => Some(format!("[{}]", points.join(","))),
        ("path", _) if text(&["extensions", "closed"])? == "true" => Some(format!("({})", points.join(","))),
        ("path", _) => Some(format!("[{}]", points.join(","))),
        ("box", [corner, _, opposite, _, _]) => Some(format!("{corner},{opposite}")),
        ("polygon", [point]) => Some(format!("({point})")),
        // A ring ends with its first point.
        ("polygon", [vertices @ .., _]) => Some(format!("({})", vertices.join(","))),
        _ => None,
    }
}

/// Whether a geometry struct came from one of these types, and not from PostGIS.
pub(super) fn is_shape(raw: &str) -> bool {
    member(raw, &["extensions", "type"]).is_some()
}

fn member<'a>(raw: &'a str, path: &[&str]) -> Option<&'a str> {
    let path = Vec::from_iter(path.iter().map(|name| name.to_string()));
    json::descend(raw, &path).ok().flatten().filter(|value| *value != "null")
}

/// The points of a line string, or of a polygon with one ring, in well-known binary.
fn wkb_points(wkb: &[u8]) -> Option<Vec<String>> {
    let mut rest = wkb.strip_prefix(&[WKB_LITTLE_ENDIAN])?;
    let kind = take_u32(&mut rest)?;
    let is_one_list = kind == WKB_LINE_STRING || kind == WKB_POLYGON && take_u32(&mut rest)? == 1;
    let count = take_u32(&mut rest)? as usize;
    let (coordinates, []) = rest.as_chunks::<8>() else { return None };
    if !is_one_list || coordinates.len() != 2 * count {
        return None;
    }
    let (points, _) = coordinates.as_chunks();
    Some(points.iter().map(|&[x, y]| format!("({:?},{:?})", f64::from_le_bytes(x), f64::from_le_bytes(y))).collect())
}

fn take_u32(input: &mut &[u8]) -> Option<u32> {
    let (number, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(u32::from_le_bytes(*number))
}
