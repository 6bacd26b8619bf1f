//! The password of clients, which no log and no error shows.

use std::fmt;

use annulet_net::settings::{SettingValue, ValueError};

/// A password of `requirepass` or `sentinel_password`. Its `Debug` output does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    pub(super) fn parse(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            let advice = "the password is empty; remove the setting if clients need none";
            return Err(ValueError::Malformed(advice));
        }
        Ok(Self(text.to_owned()))
    }

    /// The password itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Password {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Password(...)")
    }
}

impl SettingValue for Password {
    /// Returns the password itself, which CONFIG GET shows to authenticated clients as in Redis.
    fn to_text(&self) -> String {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn settings_that_are_shown_do_not_show_the_password() {
        let config =
            Config { requirepass: Some("open sesame".to_owned().into()), ..Config::default() };
        assert_eq!(config.requirepass.as_ref().map(Password::reveal), Some("open sesame"));
        let shown = format!("{config:?}");
        assert!(shown.contains("Password(...)") && !shown.contains("sesame"), "{shown}");
    }
}
