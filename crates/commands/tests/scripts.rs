//! Lua scripts.

use crate::harness::Harness;

#[test]
fn only_the_caller_ends_a_long_script() {
    let mut server = Harness::new();
    // About a second, in which the caller is asked 110,000 times.
    let script = r#"EVAL "for i = 1, 1.1e8 do end return 1" 0"#;
    assert_eq!(server.text(script), ":1\r\n");
}
