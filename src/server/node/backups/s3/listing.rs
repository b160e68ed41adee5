//! Prepares a page of a list for `object_store`.
//!
//! That library refuses a whole page for things that dkv does not read: a folder or a foreign object with an odd name,
//! such as `.` or `a//b`, and a missing time. But it takes any other document for an empty list.

use object_store::path::Path;

use crate::core::storage::backups::Name;

const START: &str = "<Contents>";
const END: &str = "</Contents>";
const ANY_TIME: &str = "<LastModified>1970-01-01T00:00:00Z</LastModified>";

/// Returns the page with only its backups and markers, or `None` if the document is not a list.
pub(super) fn repair(body: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(body).replace("CommonPrefixes>", "Ignored>");
    if !text.contains("<ListBucket") && !text.contains("<ListObjects") {
        return None;
    }
    let mut page = String::new();
    let mut rest = text.as_str();
    while let Some((before, opened)) = rest.split_once(START)
        && let Some((object, after)) = opened.split_once(END)
    {
        page.push_str(before);
        if !is_foreign(object) {
            let time = if object.contains("<LastModified>") { "" } else { ANY_TIME };
            page.extend([START, object, time, END]);
        }
        rest = after;
    }
    Some(page + rest)
}

/// An entry without a key is not foreign. The list is then malformed, and must not look complete.
fn is_foreign(object: &str) -> bool {
    let Some((key, _)) = object.split_once("<Key>").and_then(|(_, rest)| rest.split_once("</Key>")) else {
        return false;
    };
    let key = match key.strip_prefix("<![CDATA[").and_then(|rest| rest.strip_suffix("]]>")) {
        Some(literal) => literal.to_owned(),
        None => resolve_numbers(key.trim()),
    };
    let file = key.rsplit('/').next().unwrap_or_default();
    // The library drops a leading slash, and would then take the object for another.
    let is_exact = Path::parse(&key).is_ok_and(|path| path.as_ref() == key);
    Name::of_file(file).is_none() || !is_exact
}

/// Replaces XML's numeric references, such as `&#x1;`. One that stands for no character becomes a control character.
fn resolve_numbers(text: &str) -> String {
    let mut pieces = text.split("&#");
    let mut resolved = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (digits, rest) = piece.split_once(';').unwrap_or(("", piece));
        let number = match digits.strip_prefix('x') {
            Some(digits) => u32::from_str_radix(digits, 16),
            None => digits.parse(),
        };
        resolved.push(number.ok().and_then(char::from_u32).unwrap_or('\0'));
        resolved.push_str(rest);
    }
    resolved
}
