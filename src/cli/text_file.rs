//! What configuration files and the file of contexts share: their encodings, and values in TOML.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use toml::de::DeValue;

use crate::cli::output::escape;

pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

/// Reads UTF-8, or UTF-16 with a byte order mark. Invalid bytes are replaced, because comments may have any encoding.
pub(super) fn load(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("a configuration file can have at most 1 MiB"));
    }
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    // The YAML parser would take this byte for the end of the file.
    if text.contains('\0') {
        return Err(io::Error::other("the file contains a zero byte: save it as UTF-8"));
    }
    // Files that were concatenated have byte order marks in the middle too.
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// A value in the form that its flag takes.
pub(super) fn flag_value(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(is_so) => Some(is_so.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| flag_value(item.get_ref())).collect();
            Some(items?.join(","))
        }
        _ => None,
    }
}

/// The number of the line that has this byte.
pub(super) fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Quotes a text. TOML understands the escapes of JSON.
pub(super) fn toml_string(text: &str) -> String {
    escape::line(serde_json::Value::from(text))
}
