//! Values that Redis accepts or refuses, with its errors.

use super::*;

#[test]
fn no_more_clients_than_the_system_has_room_for() {
    assert_eq!(clients_max("100", 100), Ok(100));
    let wrong = [
        ("many", "argument couldn't be parsed into an integer"),
        ("0", "argument must be between 1 and 4294967295 inclusive"),
        ("-1", "argument must be between 1 and 4294967295 inclusive"),
        (
            "101",
            "The operating system is not able to handle the specified number of clients, try with 100",
        ),
    ];
    for (text, reason) in wrong {
        assert_eq!(clients_max(text, 100), Err(reason.to_owned()), "{text}");
    }
}

#[test]
fn yes_and_no_are_taken_in_any_case() {
    assert_eq!((yes_or_no("YES"), yes_or_no("no")), (Ok(1), Ok(0)));
    assert!(yes_or_no("1").is_err());
}

#[test]
fn each_setting_is_there_once() {
    for (place, setting) in TABLE.iter().enumerate() {
        assert!(TABLE[..place].iter().all(|other| other.name != setting.name), "{}", setting.name);
    }
}
