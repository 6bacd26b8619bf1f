//! Command lines cut into words, and replies written as `redis-cli` shows them.

use std::fmt;

/// Cuts a line at spaces; double quotes keep a word together and know `\n`, `\r`, `\xhh`, `\"` and `\\`.
pub(crate) fn split(line: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut bytes = line.bytes().peekable();
    while let Some(byte) = bytes.next() {
        let mut word = Vec::new();
        match byte {
            b' ' => continue,
            b'"' => {
                while let Some(byte) = bytes.next().filter(|byte| *byte != b'"') {
                    word.push(if byte == b'\\' { unescape(&mut bytes) } else { byte });
                }
            }
            _ => {
                word.push(byte);
                while let Some(byte) = bytes.next_if(|byte| *byte != b' ') {
                    word.push(byte);
                }
            }
        }
        words.push(word);
    }
    words
}

fn unescape(bytes: &mut impl Iterator<Item = u8>) -> u8 {
    let mut digit = || char::from(bytes.next().expect("more after a backslash"));
    match digit() {
        'n' => b'\n',
        'r' => b'\r',
        'x' => {
            let high = digit();
            let low = digit();
            u8::from_str_radix(&format!("{high}{low}"), 16).expect("two hexadecimal digits")
        }
        other => other as u8,
    }
}

/// Formats a RESP2 reply as `redis-cli` shows it.
pub(crate) fn shown(reply: &[u8]) -> String {
    value(reply).shown()
}

/// A RESP2 reply.
pub(crate) enum Value {
    Status(String),
    Error(String),
    Integer(String),
    Null,
    Bulk(Vec<u8>),
    List(Vec<Value>),
}

impl Value {
    /// Returns the element at `index` of an array.
    pub(crate) fn at(&self, index: usize) -> &Value {
        &self.list()[index]
    }

    /// Returns the elements of an array.
    pub(crate) fn list(&self) -> &[Value] {
        match self {
            Self::List(elements) => elements,
            other => panic!("not an array: {other}"),
        }
    }

    fn shown(&self) -> String {
        match self {
            Self::Status(text) => text.clone(),
            Self::Error(text) => format!("(error) {text}"),
            Self::Integer(text) => format!("(integer) {text}"),
            Self::Null => "(nil)".into(),
            Self::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
            Self::List(elements) if elements.is_empty() => "(empty array)".into(),
            Self::List(elements) => {
                let element = |(index, element): (usize, &Self)| {
                    let number = format!("{}) ", index + 1);
                    let indent = format!("\n{}", " ".repeat(number.len()));
                    number + &element.shown().replace('\n', &indent)
                };
                elements.iter().enumerate().map(element).collect::<Vec<_>>().join("\n")
            }
        }
    }
}

impl fmt::Display for Value {
    /// Words without quotes, arrays in brackets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) | Self::Error(text) | Self::Integer(text) => f.write_str(text),
            Self::Null => f.write_str("null"),
            Self::Bulk(bytes) => write!(f, "{}", bytes.escape_ascii()),
            Self::List(elements) => {
                let words: Vec<String> = elements.iter().map(Self::to_string).collect();
                write!(f, "[{}]", words.join(" "))
            }
        }
    }
}

/// Reads one RESP2 reply.
pub(crate) fn value(reply: &[u8]) -> Value {
    let mut rest = reply;
    let value = next_value(&mut rest);
    assert!(rest.is_empty(), "more than one reply: {}", reply.escape_ascii());
    value
}

fn next_value(rest: &mut &[u8]) -> Value {
    let head = line(rest);
    let (kind, text) = head.split_at(1);
    let length = || text.parse::<usize>().expect("a length");
    match kind {
        "+" => Value::Status(text.into()),
        "-" => Value::Error(text.into()),
        ":" => Value::Integer(text.into()),
        "$" | "*" if text == "-1" => Value::Null,
        "$" => {
            let (bytes, after) = rest.split_at(length());
            *rest = after.strip_prefix(b"\r\n").expect("an end of the string");
            Value::Bulk(bytes.to_vec())
        }
        "*" => Value::List((0..length()).map(|_| next_value(rest)).collect()),
        _ => panic!("not a RESP2 reply: {head}"),
    }
}

fn line(rest: &mut &[u8]) -> String {
    let end = rest.windows(2).position(|pair| pair == b"\r\n").expect("an end of the line");
    let line = String::from_utf8(rest[..end].to_vec()).expect("a line of text");
    *rest = &rest[end + 2..];
    line
}
