//! Recognises clients of other protocols by the first line that they send.
//!
//! A web page can make a browser send HTTP to any address, loopback included, with lines that are valid inline
//! requests. The session ticket of a TLS hello is chosen by a server and may hold such lines, too. In both cases other
//! bytes come first: closing the connection at these keeps the lines from running.

use std::fmt;

/// A protocol that no port of annulet speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignProtocol {
    /// HTTP, or a relative of it with the same form, such as RTSP.
    Http,
    /// TLS.
    Tls,
    /// SSH, or a binary protocol.
    Other,
}

impl fmt::Display for ForeignProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "a web page sends HTTP, or a program takes this port for a web server",
            Self::Tls => "a client speaks TLS, which this port does not",
            Self::Other => "a client speaks another protocol than that of Redis",
        })
    }
}

/// First byte of a TLS record that holds a handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// Beginnings of the last word of a request line in HTTP and protocols of the same form.
const HTTP_VERSIONS: [&[u8]; 4] = [b"HTTP/", b"RTSP/", b"SIP/", b"ICAP/"];

impl ForeignProtocol {
    /// Recognises a protocol by the first byte of a line, which need not be complete.
    pub fn of_first_byte(byte: u8) -> Option<Self> {
        match byte {
            TLS_HANDSHAKE => Some(Self::Tls),
            byte if is_binary(byte) => Some(Self::Other),
            _ => None,
        }
    }

    /// Recognises a protocol by a whole line. Inline requests that people type are never recognised as one.
    pub fn of_line(line: &[u8]) -> Option<Self> {
        let line = line.trim_ascii();
        if let Some(found) = line.first().and_then(|&byte| Self::of_first_byte(byte)) {
            return Some(found);
        }
        let mut words = line.split(u8::is_ascii_whitespace);
        let first = words.next().unwrap_or_default();
        if first.iter().copied().any(is_binary) || first.starts_with(b"SSH-") {
            return Some(Self::Other);
        }
        let last = words.next_back().unwrap_or_default();
        (is_http_version(last) || is_header_name(first)).then_some(Self::Http)
    }
}

/// Returns whether a request of this name is a line of HTTP: the two names at which Redis closes the connection without
/// a reply.
pub fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}

/// Returns whether a byte is a control character other than white space and those that the keys of a terminal send
/// (escape, backspace, delete).
fn is_binary(byte: u8) -> bool {
    matches!(byte, 0..=7 | 14..=26 | 28..=31)
}

fn is_http_version(word: &[u8]) -> bool {
    HTTP_VERSIONS.iter().any(|name| {
        word.split_at_checked(name.len()).is_some_and(|(start, version)| {
            let is_number = version.iter().all(|&byte| byte.is_ascii_digit() || byte == b'.');
            start.eq_ignore_ascii_case(name) && !version.is_empty() && is_number
        })
    })
}

/// Returns whether a word is the name of a header with its colon, as `Host:`. No command has a colon at its end.
fn is_header_name(word: &[u8]) -> bool {
    word.strip_suffix(b":").is_some_and(|name| {
        !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'-')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_of_any_kind_is_recognised_by_its_first_line() {
        for line in [
            "GET / HTTP/1.1",
            "get / http/1.0\r",
            "POST /k HTTP/1.1",
            "SET /key HTTP/1.1 ",
            "PING\t/\tHTTP/1.1",
            "PRI * HTTP/2.0",
            "OPTIONS rtsp://h/ RTSP/1.0",
            "Host: localhost",
            "host:",
            "Content-Length: 5",
            "  Origin: null",
        ] {
            assert_eq!(
                ForeignProtocol::of_line(line.as_bytes()),
                Some(ForeignProtocol::Http),
                "{line:?}"
            );
        }
    }

    #[test]
    fn binary_messages_and_ssh_are_recognised() {
        assert_eq!(ForeignProtocol::of_line(b"\x16\x03\x01\x02\0\x01"), Some(ForeignProtocol::Tls));
        for line in [
            &b"SSH-2.0-OpenSSH_9.9"[..],
            b"\0\0\0\x08\x04\xd2\x16\x2f",
            b"\x80\x2e\x01\x03\x01 x",
            b":\0\0\0\x01\0\0\0",
            b"AMQP\0\0\x09\x01",
        ] {
            assert_eq!(
                ForeignProtocol::of_line(line),
                Some(ForeignProtocol::Other),
                "{}",
                line.escape_ascii()
            );
        }
    }

    #[test]
    fn what_people_type_is_no_other_protocol() {
        for line in [
            "",
            " ",
            "PING",
            "get http://localhost/",
            "SET page \"GET / HTTP/1.1\"",
            "set user:1 host:",
            "user:1",
            ":1",
            "$4",
            "ECHO \0a\0",
            "\x1b[Aping",
            "pimg\x08\x08ng",
            "é",
            "k",
        ] {
            assert_eq!(ForeignProtocol::of_line(line.as_bytes()), None, "{line:?}");
        }
    }

    #[test]
    fn the_two_names_of_redis_are_no_commands() {
        for name in ["POST", "post", "Host:", "HOST:"] {
            assert!(is_http(name.as_bytes()), "{name}");
        }
        for name in ["", "GET", "host", "PUT", "k"] {
            assert!(!is_http(name.as_bytes()), "{name}");
        }
    }
}
