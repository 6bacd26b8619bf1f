//! Tables of settings: one row gives a setting's names, type, default and parser.
//!
//! Every source (file, environment, flag, CONFIG SET) supplies a name and a text, so all of them accept the same names
//! and values. Parsers word their errors as Redis does.

use std::convert::Infallible;
use std::error::Error;
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// The error of any setting's parser. Most parsers return a [`ValueError`].
pub type ParserError = Box<dyn Error + Send + Sync>;

/// Why a text is not a valid value of a setting. The message does not name the setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The text is neither `yes` nor `no`.
    #[error("argument must be 'yes' or 'no'")]
    NotBoolean,
    /// The text is not an integer.
    #[error("argument couldn't be parsed into an integer")]
    NotInteger,
    /// The integer is outside this range.
    #[error("argument must be between {} and {} inclusive", .0.start(), .0.end())]
    OutOfRange(RangeInclusive<i64>),
    /// The text is none of these names, which are separated by commas.
    #[error("argument(s) must be one of the following: {0}")]
    NotOneOf(String),
    /// The text lacks a form that only this setting has. The message describes that form.
    #[error("{0}")]
    Malformed(&'static str),
}

/// A configuration struct that [`settings!`](crate::settings!) has declared.
pub trait SettingsTable: Default + 'static {
    /// Returns all settings, in the order of their declaration.
    fn settings() -> &'static [Setting<Self>];

    /// Returns the setting with this name or alias, which may be written with `-` or `_` and in any case.
    fn setting(name: &str) -> Option<&'static Setting<Self>> {
        let name = name.replace('_', "-").to_ascii_lowercase();
        Self::settings().iter().find(|setting| setting.names.contains(&name))
    }
}

/// One setting of the configuration struct `C`.
#[derive(Debug)]
pub struct Setting<C> {
    /// The name and then the aliases, with hyphens.
    pub names: Vec<String>,
    /// The doc comment of the setting, in one line.
    pub description: &'static str,
    /// Returns the value as CONFIG GET shows it; empty if the setting has none.
    pub get: fn(&C) -> String,
    /// Parses and stores a value, and marks the setting as explicit. After an error the struct is unchanged.
    pub set: fn(&mut C, &str) -> Result<(), ParserError>,
}

impl<C> Setting<C> {
    /// Returns the name, with hyphens.
    pub fn name(&self) -> &str {
        &self.names[0]
    }
}

/// Declares a configuration struct with its `Default` and its [`SettingsTable`].
///
/// A row is `name | alias: Type = default, parser;`. The parser takes a `&str` and returns a `Result` of something that
/// converts into the type, with any error type. The fields under `internal` are no settings: only code sets them.
#[macro_export]
macro_rules! settings {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $config:ident {
            $($(#[doc = $row_doc:literal])* $name:ident $(| $alias:ident)*: $type:ty = $default:expr, $parse:expr;)*
        }
        internal {
            $($(#[$field_doc:meta])* $field:ident: $field_type:ty;)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        $visibility struct $config {
            $($(#[doc = $row_doc])* pub $name: $type,)*
            $($(#[$field_doc])* pub $field: $field_type,)*
            /// The names of the settings that a file, a variable or a flag has given, even with their default values.
            pub explicit: std::collections::BTreeSet<String>,
        }

        impl Default for $config {
            fn default() -> Self {
                Self { $($name: $default,)* $($field: Default::default(),)* explicit: Default::default() }
            }
        }

        impl $crate::settings::SettingsTable for $config {
            fn settings() -> &'static [$crate::settings::Setting<Self>] {
                use std::sync::LazyLock;
                use $crate::settings::{Setting, SettingValue};
                static TABLE: LazyLock<Vec<Setting<$config>>> = LazyLock::new(|| {
                    vec![$(Setting::<$config> {
                        names: [stringify!($name) $(, stringify!($alias))*].map(|name| name.replace('_', "-")).into(),
                        description: concat!($($row_doc),*).trim_start(),
                        get: |config| config.$name.to_text(),
                        set: |config, text| {
                            config.$name = $parse(text)?.into();
                            config.explicit.insert(stringify!($name).replace('_', "-"));
                            Ok(())
                        },
                    }),*]
                });
                &TABLE
            }
        }
    };
}

/// The type of a setting.
pub trait SettingValue {
    /// Returns the value as CONFIG GET shows it, and as its parser accepts it.
    fn to_text(&self) -> String;
}

macro_rules! text_by_display {
    ($($type:ty),*) => {$(
        impl SettingValue for $type {
            fn to_text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}
text_by_display!(String, u32, u64, i64, usize);

impl SettingValue for bool {
    fn to_text(&self) -> String {
        if *self { "yes" } else { "no" }.to_owned()
    }
}

impl SettingValue for PathBuf {
    fn to_text(&self) -> String {
        self.display().to_string()
    }
}

impl<T: SettingValue> SettingValue for Option<T> {
    fn to_text(&self) -> String {
        self.as_ref().map_or_else(String::new, T::to_text)
    }
}

/// Accepts any text.
pub fn string(text: &str) -> Result<String, Infallible> {
    Ok(text.to_owned())
}

/// Accepts any text as a path.
pub fn path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(text.into())
}

/// Parses Redis's `yes` and `no`, and TOML's `true` and `false`, in any case.
pub fn boolean(text: &str) -> Result<bool, ValueError> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err(ValueError::NotBoolean),
    }
}

/// Returns a parser for the integers in `range`, all of which must fit `T`.
pub fn integer<T: TryFrom<i64>>(
    range: RangeInclusive<i64>,
) -> impl Fn(&str) -> Result<T, ValueError> {
    move |text| {
        let number = annulet_resp::parse_integer(text.as_bytes()).ok_or(ValueError::NotInteger)?;
        let value = T::try_from(number).ok().filter(|_| range.contains(&number));
        value.ok_or_else(|| ValueError::OutOfRange(range.clone()))
    }
}

/// Returns a parser for a duration of at least `min`, in the unit of its setting. It is at most `u32::MAX`, so that
/// deadlines do not overflow.
pub fn duration(min: i64) -> impl Fn(&str) -> Result<u64, ValueError> {
    integer(min..=u32::MAX.into())
}
