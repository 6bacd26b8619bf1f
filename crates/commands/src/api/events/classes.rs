//! The classes of events, as the setting `notify-keyspace-events` names them.

use std::fmt;

/// A class of events, or a kind of channel to which events are published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventClass {
    /// `g`: commands for keys of any type, such as DEL and EXPIRE.
    Generic,
    /// `$`: commands for strings.
    String,
    /// `l`: commands for lists.
    List,
    /// `s`: commands for sets.
    Set,
    /// `h`: commands for hashes.
    Hash,
    /// `z`: commands for sorted sets.
    SortedSet,
    /// `x`: keys that have expired.
    Expired,
    /// `e`: keys that were evicted.
    Evicted,
    /// `t`: commands for streams.
    Stream,
    /// `d`: events of modules, of which there are none.
    Module,
    /// `n`: keys that did not exist before. Not part of `A`.
    New,
    /// `K`: events are published to `__keyspace@<db>__:<key>`.
    Keyspace,
    /// `E`: events are published to `__keyevent@<db>__:<event>`.
    Keyevent,
    /// `m`: keys that were read and do not exist. Not part of `A`.
    Miss,
}

/// The letters of the classes, in the order in which CONFIG GET shows them.
const LETTERS: [(char, EventClass); 14] = [
    ('g', EventClass::Generic),
    ('$', EventClass::String),
    ('l', EventClass::List),
    ('s', EventClass::Set),
    ('h', EventClass::Hash),
    ('z', EventClass::SortedSet),
    ('x', EventClass::Expired),
    ('e', EventClass::Evicted),
    ('t', EventClass::Stream),
    ('d', EventClass::Module),
    ('n', EventClass::New),
    ('K', EventClass::Keyspace),
    ('E', EventClass::Keyevent),
    ('m', EventClass::Miss),
];

/// A set of classes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

impl EventClasses {
    /// `A`: the classes from `g` to `d`.
    const ALL: Self = Self((1 << (EventClass::Module as u16 + 1)) - 1);
    const CHANNELS: Self = Self(EventClass::Keyspace.bit() | EventClass::Keyevent.bit());

    /// Parses a list of letters. Returns `None` if one of them is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        text.chars().try_fold(Self::default(), |classes, letter| match letter {
            'A' => Some(Self(classes.0 | Self::ALL.0)),
            _ => {
                let (_, class) = LETTERS.iter().find(|(known, _)| *known == letter)?;
                Some(Self(classes.0 | class.bit()))
            }
        })
    }

    /// Returns whether the class is in the set.
    pub const fn contains(self, class: EventClass) -> bool {
        self.0 & class.bit() != 0
    }

    /// Returns whether events are published at all: a kind of channel and a class are needed.
    pub const fn publishes(self) -> bool {
        self.0 & Self::CHANNELS.0 != 0 && self.0 & !Self::CHANNELS.0 != 0
    }

    /// Returns whether events of this class are published.
    pub const fn publishes_class(self, class: EventClass) -> bool {
        self.publishes() && self.contains(class)
    }

    /// Returns the set as a number.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Returns the set for a number that [`bits`](Self::bits) has returned.
    pub const fn of_bits(bits: u16) -> Self {
        Self(bits)
    }
}

impl EventClass {
    const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// Formats the set as CONFIG GET shows it.
impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & Self::ALL.0 == Self::ALL.0;
        if has_all {
            f.write_str("A")?;
        }
        let mut shown = LETTERS
            .iter()
            .filter(|(_, class)| self.contains(*class) && !(has_all && Self::ALL.contains(*class)));
        shown.try_for_each(|(letter, _)| write!(f, "{letter}"))
    }
}

impl fmt::Debug for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_shown_in_one_order_and_all_of_them_as_one_letter() {
        for (typed, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Elg", "glE"),
            ("g$lshzxetdK", "AK"),
            ("mnAE", "AnEm"),
            ("$$Kx", "$xK"),
        ] {
            let classes = EventClasses::parse(typed).map(|classes| classes.to_string());
            assert_eq!(classes.as_deref(), Some(shown), "{typed}");
        }
        assert_eq!(EventClasses::parse("KEy"), None);
    }

    #[test]
    fn events_are_published_only_with_a_class_and_a_kind_of_channel() {
        for (typed, publishes) in
            [("", false), ("A", false), ("KE", false), ("Kx", true), ("Em", true)]
        {
            assert_eq!(EventClasses::parse(typed).map(EventClasses::publishes), Some(publishes));
        }
    }
}
