//! The eviction policies, by their names in Redis.

use annulet_store::{EvictionOrder, EvictionRule};

/// Which keys are evicted when memory is full: `maxmemory-policy` of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub(crate) enum Policy {
    /// No keys: writes that need memory are refused.
    NoEviction,
    /// The keys that are least likely to be used again.
    #[default]
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    /// The keys with a deadline that are least likely to be used again.
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    /// The keys with a deadline that expire next.
    VolatileTtl,
}

impl Policy {
    const ALL: [(Policy, &'static str); 8] = [
        (Policy::NoEviction, "noeviction"),
        (Policy::AllKeysLru, "allkeys-lru"),
        (Policy::AllKeysLfu, "allkeys-lfu"),
        (Policy::AllKeysRandom, "allkeys-random"),
        (Policy::VolatileLru, "volatile-lru"),
        (Policy::VolatileLfu, "volatile-lfu"),
        (Policy::VolatileRandom, "volatile-random"),
        (Policy::VolatileTtl, "volatile-ttl"),
    ];

    /// Returns the policy with this name, in any case.
    pub(crate) fn parse(name: &str) -> Option<Policy> {
        Self::ALL
            .iter()
            .find(|(_, known)| known.eq_ignore_ascii_case(name))
            .map(|(policy, _)| *policy)
    }

    /// Returns the number that stands for the policy.
    pub(crate) fn number(self) -> u64 {
        self as u64
    }

    /// Returns the policy whose [`number`](Self::number) is `number`, or the default.
    pub(crate) fn of(number: u64) -> Policy {
        let mut policies = Self::ALL.iter().map(|(policy, _)| *policy);
        policies.find(|policy| policy.number() == number).unwrap_or_default()
    }

    /// Returns the names of all policies, for an error message.
    pub(crate) fn names() -> String {
        Self::ALL.map(|(_, name)| name).join(", ")
    }

    /// Returns the name of the policy in Redis.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(policy, _)| *policy == self).map_or("", |(_, name)| name)
    }

    /// Returns whether every access to a key is counted.
    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, Policy::AllKeysLfu | Policy::VolatileLfu)
    }

    /// Returns the rule by which keys are selected; `None`: nothing is evicted.
    pub(crate) fn rule(self) -> Option<EvictionRule> {
        let (volatile_only, first) = match self {
            Policy::NoEviction => return None,
            Policy::AllKeysLru | Policy::AllKeysLfu => (false, EvictionOrder::Coldest),
            Policy::AllKeysRandom => (false, EvictionOrder::Random),
            Policy::VolatileLru | Policy::VolatileLfu => (true, EvictionOrder::Coldest),
            Policy::VolatileRandom => (true, EvictionOrder::Random),
            Policy::VolatileTtl => (true, EvictionOrder::SoonestToExpire),
        };
        Some(EvictionRule { volatile_only, first })
    }
}
