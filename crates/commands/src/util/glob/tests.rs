//! Patterns against texts, and against the function of Redis that they reproduce.

use proptest::prelude::*;

use super::*;

fn matches(pattern: &str, text: &str) -> bool {
    Glob::new(pattern.as_bytes()).unwrap().matches(text.as_bytes())
}

#[test]
fn patterns_describe_the_whole_text() {
    for (pattern, text, expected) in [
        ("", "", true),
        ("", "a", false),
        ("*", "", true),
        ("**", "", false),
        ("?", "", false),
        ("h?llo", "hello", true),
        ("h?llo", "hllo", false),
        ("h*llo", "hllo", true),
        ("h*llo", "heeeello", true),
        ("*ab*ab", "abababab", true),
        ("*aab", "aaaaab", true),
        ("ab*ba", "aba", false),
        ("a*b*c", "a-b-b-c-", false),
        ("a\\*b", "a*b", true),
        ("a\\*b", "axb", false),
        ("a\\", "a\\", true),
        ("Hello", "hello", false),
    ] {
        assert_eq!(matches(pattern, text), expected, "{pattern} against {text}");
    }
}

#[test]
fn classes_hold_bytes_ranges_and_escapes() {
    for (pattern, text, expected) in [
        ("h[ae]llo", "hallo", true),
        ("h[ae]llo", "hillo", false),
        ("h[^e]llo", "hallo", true),
        ("h[^e]llo", "hello", false),
        ("[a-c]", "b", true),
        ("[c-a]", "b", true),
        ("[^a-c]", "b", false),
        ("[a\\]b]", "]", true),
        ("[a\\-z]", "m", false),
        ("[]", "a", false),
        ("[^]", "a", true),
        ("[abc", "c", true),
        ("[abc", "d", false),
        ("[a-", "-", true),
        ("[", "[", false),
        ("[a-]x]", "_", true),
        ("*[0-9]", "key7", true),
        ("[a*]", "*", true),
    ] {
        assert_eq!(matches(pattern, text), expected, "{pattern} against {text}");
    }
}

#[test]
fn a_pattern_may_ignore_case() {
    let matches = |pattern: &[u8], text: &[u8]| Glob::ignoring_case(pattern).unwrap().matches(text);
    assert!(matches(b"MAX[M]emor?", b"maxmemory"));
    assert!(matches(b"[A-C]x", b"bx"));
    assert!(!matches(b"[A-C]x", b"dx"));
    assert!(!matches(b"[\\A]", b"a"), "what is escaped in a class keeps its case");
}

#[test]
fn the_time_grows_with_the_text_and_not_with_the_pattern_too() {
    // If the time were the product of both lengths, this test would seem to hang.
    let text = "a".repeat(20_000_000);
    assert!(!matches(&format!("*{}b", "a".repeat(1_000_000)), &text));
    assert!(!matches(&format!("*{}b*", "a".repeat(1_000_000)), &text));
    let text = &text[..500_000];
    assert!(!matches(&format!("*{}[b]*", "a".repeat(1000)), &text[..50_000]));
    assert!(!matches(&format!("{}b", "a*".repeat(900)), text));
    assert!(!matches(&format!("{}b", "*a".repeat(900)), text));
    assert!(matches(&"*a".repeat(900), text));
}

#[test]
fn patterns_that_would_take_too_long_are_refused_and_others_of_that_length_are_not() {
    let refusal = |pattern: String| Glob::new(pattern.as_bytes()).err().map(|e| e.to_string());
    let middle = |length: usize| format!("*?{}*", "a".repeat(length));
    assert_eq!(refusal(middle(1023)), None);
    let refused = refusal(middle(1024)).unwrap();
    assert!(refused.starts_with("ERR the pattern is too complex: more than 1024"), "{refused}");
    assert_eq!(refusal(format!("{}*", "?".repeat(100_000))), None);
    assert_eq!(refusal("a".repeat(2_000_000)), None);
    let refused = refusal("a*".repeat(1_000_000)).unwrap();
    assert!(refused.starts_with("ERR the pattern is too complex: it is longer"), "{refused}");
}

/// `stringmatchlen_impl` of Redis 8 without its shortcut for longer matches, which changes no result.
fn reference(mut pattern: &[u8], mut text: &[u8], nesting: usize) -> bool {
    if nesting > 1000 {
        return false;
    }
    while let ([first, ..], [byte, ..]) = (pattern, text) {
        match first {
            b'*' => {
                while pattern.get(1) == Some(&b'*') {
                    pattern = &pattern[1..];
                }
                return pattern.len() == 1
                    || (0..text.len())
                        .any(|start| reference(&pattern[1..], &text[start..], nesting + 1));
            }
            b'?' => {}
            b'[' => {
                pattern = &pattern[1..];
                let not = pattern.first() == Some(&b'^');
                if not {
                    pattern = &pattern[1..];
                }
                let mut found = false;
                loop {
                    if pattern.len() >= 2 && pattern[0] == b'\\' {
                        pattern = &pattern[1..];
                        found |= pattern[0] == *byte;
                    } else if pattern.first() == Some(&b']') {
                        pattern = &pattern[1..];
                        break;
                    } else if pattern.is_empty() {
                        break;
                    } else if pattern.len() >= 3 && pattern[1] == b'-' {
                        let a = pattern[0] as i8;
                        let b = pattern[2] as i8;
                        found |= (a.min(b)..=a.max(b)).contains(&(*byte as i8));
                        pattern = &pattern[2..];
                    } else {
                        found |= pattern[0] == *byte;
                    }
                    pattern = &pattern[1..];
                }
                if found == not {
                    return false;
                }
            }
            _ => {
                if *first == b'\\' && pattern.len() >= 2 {
                    pattern = &pattern[1..];
                }
                if pattern[0] != *byte {
                    return false;
                }
            }
        }
        if *first != b'[' {
            pattern = &pattern[1..];
        }
        text = &text[1..];
        if text.is_empty() {
            while pattern.first() == Some(&b'*') {
                pattern = &pattern[1..];
            }
            break;
        }
    }
    pattern.is_empty() && text.is_empty()
}

fn bytes(of: &'static [u8], length_max: usize) -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(proptest::sample::select(of), 0..length_max)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn a_pattern_matches_what_it_matches_in_redis(
        pattern in bytes(b"aab*?[]^-\\\xe9", 12),
        text in bytes(b"aaab]-\\*\xe9", 10),
        step in 1_usize..8,
    ) {
        let glob = Glob::new(&pattern).unwrap();
        // KEYS and SCAN show all keys for a single star, the empty one included, before they compare anything.
        let expected = pattern == b"*" || reference(&pattern, &text, 0);
        prop_assert_eq!(glob.matches(&text), expected);
        let mut state = MatchState::default();
        let in_steps = std::iter::repeat_with(|| glob.resume(&mut state, &text, step));
        prop_assert_eq!(in_steps.flatten().next(), Some(expected));
    }
}

#[test]
fn more_stars_than_redis_follows_match_nothing() {
    let text = "a".repeat(2000);
    for (stars, expected) in [(1000, true), (1001, false)] {
        assert_eq!(matches(&"*a".repeat(stars), &text), expected);
        assert_eq!(matches(&format!("{}*", "*a".repeat(stars)), &text), expected);
    }
}
