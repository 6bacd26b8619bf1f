//! ACL files with the rules that Valkey 9 and Redis 8 print.

use annulet_commands::{CommandTable, OwnedArgs, Users, resolve};

fn parse(rules: &str) -> Result<Users, String> {
    let line = format!("user u on nopass sanitize-payload {rules}");
    Users::parse_file(&CommandTable, line.as_bytes()).map_err(|error| error.to_string())
}

fn allows(users: &Users, request: &str) -> bool {
    let args = OwnedArgs::from_iter(request.split(' '));
    let spec = resolve(args.as_args()).expect("a command");
    users.get(b"u").expect("the user").check(&CommandTable, spec, args.as_args()).is_ok()
}

#[test]
fn rules_for_what_annulet_lacks_are_accepted_and_grant_nothing() {
    for rules in [
        "~* resetchannels alldbs -@all +get",
        "resetchannels alldbs -@all (~* resetchannels alldbs -@all +get)",
        "~* db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16 -@all +get",
        "~* -@all +@array +@json +@search +get -@timeseries",
        "~* -@all +get +json.set +ft.config|get +VADD +arset +commandlog|get -bf.add",
    ] {
        let users = parse(rules).unwrap_or_else(|error| panic!("{rules}: {error}"));
        assert!(allows(&users, "GET k") && !allows(&users, "SET k v"), "{rules}");
        let stored = users.decode(&CommandTable, &users.encode(), users.default_user());
        let listed = stored.get(b"u").expect("the user").describe();
        let again = Users::parse_file(&CommandTable, listed.as_bytes()).expect("its own line");
        assert_eq!(again.fingerprint(), users.fingerprint(), "{rules}");
    }
}

#[test]
fn rules_that_cannot_be_honoured_and_misspelled_ones_are_refused() {
    for (rules, reason) in [
        ("db=0,1 +@all", "some databases"),
        ("resetdbs +@all", "some databases"),
        ("alldbs (~* db=1 +get)", "some databases"),
        ("db=", "Syntax error"),
        ("+@all -@dangerus", "Unknown command or category"),
        ("+@all -config.set", "Unknown command or category"),
    ] {
        assert!(parse(rules).expect_err(rules).contains(reason), "{rules}");
    }
}

#[test]
fn the_category_blocking_grants_no_more_than_in_any_version_of_redis() {
    for rules in ["+@all -@blocking", "-@all +@blocking"] {
        let users = parse(rules).expect("valid rules");
        assert!(!allows(&users, "WAIT 0 0") && !allows(&users, "WAITAOF 0 0 0"), "{rules}");
    }
}

#[test]
fn fingerprints_do_not_change_between_releases() {
    // Otherwise an upgrade would take each ACL file for an edit, and delete the users that commands have made.
    let users = parse("~app:* %R~other &news -@all +@read +config|get (~x +set)").unwrap();
    assert_eq!(users.fingerprint(), 9_737_502_365_409_122_461);
}
