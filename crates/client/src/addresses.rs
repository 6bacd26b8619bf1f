//! The addresses and URLs by which a client finds its cluster.

use annulet_net::leader;
use annulet_net::tls::{TlsContext, TlsOptions};
use annulet_net::url::RedisUrl;

use crate::{Error, Options};

/// One address or a list of addresses, as [`Client::connect`](crate::Client::connect) takes them.
pub trait Addresses {
    /// Returns the addresses in the order in which they are tried.
    fn to_list(&self) -> Vec<String>;
}

impl Addresses for str {
    fn to_list(&self) -> Vec<String> {
        vec![self.to_owned()]
    }
}

impl Addresses for String {
    fn to_list(&self) -> Vec<String> {
        vec![self.clone()]
    }
}

impl<A: AsRef<str>> Addresses for [A] {
    fn to_list(&self) -> Vec<String> {
        self.iter().map(|address| address.as_ref().to_owned()).collect()
    }
}

impl<A: AsRef<str>, const N: usize> Addresses for [A; N] {
    fn to_list(&self) -> Vec<String> {
        self[..].to_list()
    }
}

impl<A: AsRef<str>> Addresses for Vec<A> {
    fn to_list(&self) -> Vec<String> {
        self[..].to_list()
    }
}

impl<T: Addresses + ?Sized> Addresses for &T {
    fn to_list(&self) -> Vec<String> {
        (**self).to_list()
    }
}

/// Replaces each URL with its `host:port`, and returns the options with the settings that the URLs name.
///
/// # Errors
/// [`Error::NoCluster`] with the position of the first wrong address. No error repeats an address, which may hold a password.
pub(crate) fn apply_urls(addresses: &mut [String], mut options: Options) -> Result<Options, Error> {
    let mut first_url = None;
    for (index, address) in addresses.iter_mut().enumerate() {
        let wrong = |reason: &str| Error::NoCluster {
            tried: vec![(format!("address {}", index + 1), reason.to_owned())],
        };
        if !address.contains("://") {
            leader::parse_addresses(address)
                .map_err(|_| wrong("expected redis://HOST:PORT or HOST:PORT"))?;
            continue;
        }
        let mut url = RedisUrl::parse(address).map_err(|error| wrong(&error.to_string()))?;
        *address = std::mem::take(&mut url.address);
        match &first_url {
            None => options = apply_url(url.clone(), options, wrong)?,
            Some(first) if *first == url => {}
            Some(_) => return Err(wrong("the URLs may differ only in their host and port")),
        }
        first_url = Some(url);
    }
    Ok(options)
}

fn apply_url(
    url: RedisUrl,
    mut options: Options,
    wrong: impl Fn(&str) -> Error,
) -> Result<Options, Error> {
    if url.has_tls && !options.tls.is_enabled() {
        options.tls =
            TlsContext::client(TlsOptions::default()).map_err(|it| wrong(&it.to_string()))?;
    }
    options.database = url.database.unwrap_or(options.database);
    if url.user.is_empty() && url.password.as_ref().is_none_or(Vec::is_empty) {
        return Ok(options);
    }
    let text = |bytes| String::from_utf8(bytes).map_err(|_| wrong("the login is not UTF-8"));
    let given = options.credentials.take();
    let user = match url.user.is_empty() {
        true => given.as_ref().map_or("default", |given| &given.user).to_owned(),
        false => text(url.user)?,
    };
    let password = match url.password {
        Some(password) => text(password)?,
        None => given.map(|given| given.password).unwrap_or_default(),
    };
    Ok(options.credentials(user, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the addresses, the database and the credentials that result, or the error.
    fn applied(addresses: impl Addresses, options: Options) -> String {
        let mut addresses = addresses.to_list();
        match apply_urls(&mut addresses, options) {
            Ok(Options { database, credentials, .. }) => {
                let login = credentials.map(|it| format!(" {}:{}", it.user, it.password));
                format!("{} /{database}{}", addresses.join(" "), login.unwrap_or_default())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_url_names_a_server_a_database_and_a_login() {
        for (url, expected) in [
            ("redis://host", "host:6379 /0"),
            ("valkey://[::1]:7001/", "[::1]:7001 /0"),
            ("redis://:@host:1/3", "host:1 /3"),
            ("redis://:a%40b@host:1", "host:1 /0 default:a@b"),
            ("redis://ali:a,:@/%3Fb@host:1/15", "host:1 /15 ali:a,:@/?b"),
            ("redis://ali@host:1", "host:1 /0 ali:"),
        ] {
            assert_eq!(applied(url, Options::new()), expected);
        }
    }

    #[test]
    fn the_options_supply_what_the_url_does_not_name() {
        for (url, expected) in [
            ("redis://host:1", "host:1 /5 bo:secret"),
            ("redis://ali@host:1/0", "host:1 /0 ali:secret"),
            ("redis://:other@host:1", "host:1 /5 bo:other"),
        ] {
            let options = Options::new().database(5).credentials("bo", "secret");
            assert_eq!(applied(url, options), expected);
        }
    }

    #[test]
    fn several_urls_must_agree() {
        let agreeing = ["redis://:p@a:1/2", "b:2", "redis://:p@c:3/2"];
        assert_eq!(applied(agreeing, Options::new()), "a:1 b:2 c:3 /2 default:p");
        for other in ["redis://:p@b:1/3", "redis://:q@b:1/2", "rediss://:p@b:1/2"] {
            let error = applied(["redis://:p@a:1/2", other], Options::new());
            assert!(error.contains("address 2: the URLs may differ only"), "{error}");
        }
    }
}
