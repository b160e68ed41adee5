//! `dkv txn`: runs an atomic if/then/else transaction.
//!
//! ```text
//! dkv txn if 'version(lock) = 0' then 'put lock me' else 'get lock'
//! ```
//!
//! Each argument is one line. Without arguments, the lines come from standard input. A line may start with `if`,
//! `then` or `else` to select its section. An empty line starts the next section, as in `etcdctl txn`.
//!
//! ```text
//! condition   value(KEY) = TEXT, version(KEY) > 3, create(KEY) < 9, mod(KEY) != 7
//! operation   get KEY [END], put KEY VALUE, del KEY [END]; --prefix instead of END matches a prefix
//! ```
//!
//! A word may be quoted. Double quotes allow the escapes `\n`, `\t`, `\r`, `\\`, `\"` and `\xff`.

use std::io::{IsTerminal, Read};
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::output::list::List;
use crate::cli::output::{USAGE, fail, print};
use crate::cli::request::{Halt, KeyValueJson, key_value_lines, revision, run_printing};
use crate::server::client::{Endpoints, Reply, prefix_range};
use crate::server::proto::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp,
    Response, TargetUnion, TxnRequest, TxnResponse, method,
};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Conditions after `if`, operations after `then` and `else`, one per argument [default: standard input]
    #[arg(value_name = "LINE")]
    lines: Vec<String>,
    /// Print one JSON object; keys and values that are not UTF-8 become byte arrays
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Has a transaction carried out. That its conditions did not hold is no failure.
pub(super) fn txn(arguments: &Arguments) -> ExitCode {
    let mut input = String::new();
    if arguments.lines.is_empty() {
        if std::io::stdin().is_terminal() {
            eprintln!(
                "Enter one condition or operation per line, after if, then and else. End with \
                       Ctrl-D. See --help for an example."
            );
        }
        if let Err(error) = std::io::stdin().read_to_string(&mut input) {
            return fail(USAGE, &format_args!("cannot read standard input: {error}"));
        }
        if input.is_empty() {
            return fail(USAGE, &"standard input is empty: pass the transaction there or as arguments");
        }
    }
    let request = if arguments.lines.is_empty() {
        parse(input.lines())
    } else {
        parse(arguments.lines.iter().map(String::as_str))
    };
    let request = match request {
        Ok(request) => request,
        Err(error) => return fail(USAGE, &error),
    };
    run_printing(async {
        let reply = Reply::submit(&arguments.endpoints, method::kv::TXN, request).await?;
        print_reply(reply, arguments.json).await
    })
}

// --- from text -----------------------------------------------------------------------------------

/// Why a line of a transaction cannot be parsed. Each variant holds the offending text.
#[derive(Debug, thiserror::Error)]
enum SyntaxError {
    #[error("\\x needs two hexadecimal digits in {0}")]
    HexEscape(String),
    #[error("unknown escape sequence in {0}")]
    UnknownEscape(String),
    #[error("a quote is not closed: {0}")]
    UnclosedQuote(String),
    #[error("{0:?} is not a condition such as version(KEY) = 0")]
    Condition(String),
    #[error("{0:?} needs a number after the operator")]
    Number(String),
    #[error("{0:?} is not an operation: use get KEY, put KEY VALUE or del KEY")]
    Operation(String),
}

#[derive(Clone, Copy)]
enum Part {
    If,
    Then,
    Else,
}

fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Result<TxnRequest, SyntaxError> {
    let mut txn = TxnRequest::default();
    let mut part = Part::If;
    for line in lines.map(str::trim) {
        let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let line = match (word, part) {
            ("if" | "then" | "else", _) => {
                part = match word {
                    "if" => Part::If,
                    "then" => Part::Then,
                    _ => Part::Else,
                };
                rest.trim()
            }
            ("", Part::If) => {
                part = Part::Then;
                continue;
            }
            ("", _) => {
                part = Part::Else;
                continue;
            }
            _ => line,
        };
        match part {
            _ if line.is_empty() => {}
            Part::If => txn.compare.push(condition(line)?),
            Part::Then => txn.success.push(operation(line)?),
            Part::Else => txn.failure.push(operation(line)?),
        }
    }
    Ok(txn)
}

/// Takes the next word off a line: up to a space or `end`, or in quotes.
fn word(line: &mut &str, end: char) -> Result<Vec<u8>, SyntaxError> {
    let whole = line.trim_start();
    let Some(quote) = whole.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let length = whole.find(|character: char| character.is_whitespace() || character == end);
        let (word, rest) = whole.split_at(length.unwrap_or(whole.len()));
        *line = rest;
        return Ok(word.as_bytes().to_vec());
    };
    let mut word = Vec::new();
    let mut characters = whole[1..].char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            _ if character == quote => {
                *line = &whole[1 + at + 1..];
                return Ok(word);
            }
            '\\' if quote == '"' => {
                let escaped = characters.next().map(|(_, escaped)| escaped);
                word.push(match escaped {
                    Some('n') => b'\n',
                    Some('t') => b'\t',
                    Some('r') => b'\r',
                    Some(same @ ('\\' | '"')) => same as u8,
                    Some('x') => {
                        let digits =
                            [characters.next(), characters.next()].map(|digit| digit?.1.to_digit(16));
                        let [Some(high), Some(low)] = digits else {
                            return Err(SyntaxError::HexEscape(whole.to_owned()));
                        };
                        (high * 16 + low) as u8
                    }
                    _ => return Err(SyntaxError::UnknownEscape(whole.to_owned())),
                });
            }
            _ => word.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Err(SyntaxError::UnclosedQuote(whole.to_owned()))
}

fn condition(line: &str) -> Result<Compare, SyntaxError> {
    let wrong = || SyntaxError::Condition(line.to_owned());
    let (target, mut rest) = line.split_once('(').ok_or_else(wrong)?;
    let key = word(&mut rest, ')')?;
    let rest = rest.trim_start().strip_prefix(')').ok_or_else(wrong)?.trim_start();
    let (result, mut rest) = if let Some(rest) = rest.strip_prefix("!=") {
        (CompareResult::NotEqual, rest)
    } else {
        let result = match rest.chars().next() {
            Some('=') => CompareResult::Equal,
            Some('<') => CompareResult::Less,
            Some('>') => CompareResult::Greater,
            _ => return Err(wrong()),
        };
        (result, &rest[1..])
    };
    let operand = word(&mut rest, '\0')?;
    if !rest.trim().is_empty() {
        return Err(wrong());
    }
    let number = || {
        let digits = std::str::from_utf8(&operand).ok();
        digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| SyntaxError::Number(line.to_owned()))
    };
    let (target, operand) = match target.trim() {
        "value" | "val" => (CompareTarget::Value, TargetUnion::Value(operand)),
        "version" | "ver" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "create" | "c" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "mod" | "m" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        _ => return Err(wrong()),
    };
    let result = result.into();
    let target = target.into();
    Ok(Compare { result, target, key, target_union: Some(operand), range_end: Vec::new() })
}

fn operation(line: &str) -> Result<RequestOp, SyntaxError> {
    let mut words = Vec::new();
    let mut rest = line;
    while !rest.trim_start().is_empty() {
        words.push(word(&mut rest, ' ')?);
    }
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let keys = match &words[1..] {
        [b"--prefix", key] | [key, b"--prefix"] => Some(prefix_range(key)),
        [key] => Some((key.to_vec(), Vec::new())),
        [key, end] => Some((key.to_vec(), end.to_vec())),
        _ => None,
    };
    let request = match (words[0], keys) {
        (b"put", _) if words.len() == 3 => {
            let key = words[1].to_vec();
            let value = words[2].to_vec();
            Request::Put(PutRequest { key, value, ..PutRequest::default() })
        }
        (b"get", Some((key, range_end))) => {
            Request::Range(RangeRequest { key, range_end, ..RangeRequest::default() })
        }
        (b"del", Some((key, range_end))) => {
            Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
        }
        _ => return Err(SyntaxError::Operation(line.to_owned())),
    };
    Ok(RequestOp { request: Some(request) })
}

// --- to text -------------------------------------------------------------------------------------

#[derive(Serialize)]
struct TxnJson<'a> {
    succeeded: bool,
    revision: Option<i64>,
    /// `None` stands for a nested transaction, which this command never sends.
    responses: Vec<Option<ResponseJson<'a>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum ResponseJson<'a> {
    Get(Vec<KeyValueJson<'a>>),
    Put(bool),
    Del(i64),
}

async fn print_reply(mut reply: Reply<TxnResponse>, is_json: bool) -> Result<(), Halt> {
    let &TxnResponse { succeeded, ref header, .. } = reply.first();
    let object = TxnJson { succeeded, revision: revision(header.as_ref()), responses: Vec::new() };
    let mut list = List::new(is_json, &object, if succeeded { "SUCCESS\n" } else { "FAILURE\n" });
    while let Some(part) = reply.next().await? {
        for (at, step) in part.message.responses.iter().enumerate() {
            let Some(response) = &step.response else { continue };
            let has_begun = at == 0 && part.continues_operation;
            if !has_begun {
                begin_response(&mut list, response);
            }
            let Response::Range(found) = response else { continue };
            for kv in &found.kvs {
                list.push(&KeyValueJson::from(kv), || key_value_lines(kv));
            }
        }
        print(&list.take(part.is_last))?;
    }
    Ok(())
}

/// Adds the response to one operation, except for the keys of a range.
fn begin_response(list: &mut List, response: &Response) {
    list.close_item();
    match response {
        Response::Range(_) => list.open(&ResponseJson::Get(Vec::new()), "\n"),
        Response::Put(_) => list.push(&ResponseJson::Put(true), || b"\nOK\n".to_vec()),
        Response::DeleteRange(removed) => {
            list.push(&ResponseJson::Del(removed.deleted), || {
                format!("\n{}\n", removed.deleted).into_bytes()
            });
        }
        Response::Txn(_) => list.push(&None::<ResponseJson<'_>>, || b"\n".to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> TxnRequest {
        parse(text.lines()).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn parts_have_names_or_an_empty_line_between_them() {
        let named = parsed("if value(a) = 1\nversion(b) > 0\n\nthen put a 2\nelse\nget a\nget b");
        let as_in_etcdctl = parsed("value(\"a\") = \"1\"\nver(\"b\") > \"0\"\n\nput a 2\n\nget a\nget b\n\n");
        assert_eq!(named, as_in_etcdctl);
        assert_eq!((named.compare.len(), named.success.len(), named.failure.len()), (2, 1, 2));
        let alone = parsed("then get a");
        assert_eq!((alone.compare.len(), alone.success.len(), alone.failure.len()), (0, 1, 0));
    }

    #[test]
    fn words_may_hold_anything() {
        let txn = parsed(r#"if value("a (b)") != "\x00\xff\n" then"#.trim_end_matches(" then"));
        assert_eq!(txn.compare[0].key, b"a (b)");
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::Value(b"\0\xff\n".to_vec())));
        let expected = |key: &str, value: &str| {
            let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
            vec![RequestOp { request: Some(Request::Put(put)) }]
        };
        assert_eq!(parsed("then put a(x) '1 \"= 2'").success, expected("a(x)", "1 \"= 2"));
        assert_eq!(parsed("then put 'ä' \"\"").success, expected("ä", ""));
    }

    #[test]
    fn ranges_have_an_end() {
        let end = |line: &str| match operation(line).expect("it is one").request {
            Some(Request::Range(range)) => range.range_end,
            Some(Request::DeleteRange(delete)) => delete.range_end,
            other => panic!("{other:?}"),
        };
        for (line, expected) in
            [("get a", &b""[..]), ("del a c", b"c"), ("get a --prefix", b"b"), ("del --prefix a", b"b")]
        {
            assert_eq!(end(line), expected, "{line}");
        }
    }

    #[test]
    fn nonsense_is_refused_with_what_was_meant() {
        for (text, expected) in [
            ("a = 1", "not a condition"),
            ("version(a) = x", "needs a number"),
            ("version(a) ~ 1", "not a condition"),
            ("version(a", "not a condition"),
            ("value(a) = 1 2", "not a condition"),
            ("size(a) = 1", "not a condition"),
            ("then put a", "not an operation"),
            ("then move a b", "not an operation"),
            ("then get", "not an operation"),
            ("then put a \"b", "not closed"),
            ("then put a \"\\q\"", "unknown escape"),
            ("then put a \"\\x1\"", "two hexadecimal digits"),
        ] {
            let error = parse(text.lines()).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
