//! The eviction policies, by their names in Redis.

use annulet_store::{EvictionOrder, EvictionRule};

/// Which keys are evicted when memory is full: `maxmemory-policy` of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub(crate) enum EvictionPolicy {
    /// No keys: writes that need memory are refused.
    NoEviction,
    /// The keys that are least likely to be used again.
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    /// The keys with a deadline that are least likely to be used again.
    #[default]
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    /// The keys with a deadline that expire next.
    VolatileTtl,
}

impl EvictionPolicy {
    const ALL: [(EvictionPolicy, &'static str); 8] = [
        (EvictionPolicy::NoEviction, "noeviction"),
        (EvictionPolicy::AllKeysLru, "allkeys-lru"),
        (EvictionPolicy::AllKeysLfu, "allkeys-lfu"),
        (EvictionPolicy::AllKeysRandom, "allkeys-random"),
        (EvictionPolicy::VolatileLru, "volatile-lru"),
        (EvictionPolicy::VolatileLfu, "volatile-lfu"),
        (EvictionPolicy::VolatileRandom, "volatile-random"),
        (EvictionPolicy::VolatileTtl, "volatile-ttl"),
    ];

    /// Returns the policy with this name, in any case.
    pub(crate) fn parse(name: &str) -> Option<EvictionPolicy> {
        Self::ALL
            .iter()
            .find(|(_, known)| known.eq_ignore_ascii_case(name))
            .map(|(policy, _)| *policy)
    }

    /// Returns the policy whose discriminant is `number`, or the default.
    pub(crate) fn from_repr(number: u8) -> EvictionPolicy {
        let mut policies = Self::ALL.iter().map(|(policy, _)| *policy);
        policies.find(|policy| *policy as u8 == number).unwrap_or_default()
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
        matches!(self, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu)
    }

    /// Returns the rule by which keys are selected; `None`: nothing is evicted.
    pub(crate) fn rule(self) -> Option<EvictionRule> {
        let (volatile_only, first) = match self {
            EvictionPolicy::NoEviction => return None,
            EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLfu => {
                (false, EvictionOrder::Coldest)
            }
            EvictionPolicy::AllKeysRandom => (false, EvictionOrder::Random),
            EvictionPolicy::VolatileLru | EvictionPolicy::VolatileLfu => {
                (true, EvictionOrder::Coldest)
            }
            EvictionPolicy::VolatileRandom => (true, EvictionOrder::Random),
            EvictionPolicy::VolatileTtl => (true, EvictionOrder::SoonestToExpire),
        };
        Some(EvictionRule { volatile_only, skips_spilled: false, first })
    }
}
