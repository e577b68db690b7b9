//! Numeric newtypes. Each wraps the protocol's integer, at the protocol's width, and supports only the arithmetic that
//! is meaningful for it.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

number! {
    /// The position of a record in a partition, starting at 0. -1 means "unknown" on the wire.
    Offset(i64)
}
number! {
    /// The leader epoch of a partition or of the metadata quorum, which increases with every election. -1 means "none".
    LeaderEpoch(i32)
}
number! {
    /// The ID of a broker or controller. -1 means "no node".
    NodeId(i32)
}
number! {
    /// Index of a partition within its topic, from 0.
    PartitionId(i32)
}
number! {
    /// The version of a partition's metadata, incremented by every change that the controller applies to it.
    PartitionEpoch(i32)
}
number! {
    /// The epoch of a broker, which is the offset of the metadata record that registered the broker's current incarnation
    /// (KIP-380, KIP-631).
    BrokerEpoch(i64)
}
number! {
    /// The ID of an idempotent or transactional producer. -1 means "none" (KIP-98).
    ProducerId(i64)
}
number! {
    /// The epoch that fences older incarnations of a producer ID. -1 means "none" (KIP-98).
    ProducerEpoch(i16)
}
number! {
    /// The sequence number of a record, per producer and partition. Wraps from `i32::MAX` to 0 (KIP-98).
    Sequence(i32)
}
number! {
    /// Wall-clock time in milliseconds since the Unix epoch. -1 means "no timestamp".
    Timestamp(i64)
}

impl Offset {
    pub const UNKNOWN: Self = Self(-1);
    pub const ZERO: Self = Self(0);
}

impl LeaderEpoch {
    pub const NONE: Self = Self(-1);
}

impl NodeId {
    pub const NONE: Self = Self(-1);
}

impl BrokerEpoch {
    pub const NONE: Self = Self(-1);
}

impl ProducerId {
    pub const NONE: Self = Self(-1);
    /// The ID that all nodes share to write `_schemas`. Controllers allocate IDs from 0 and never reach it.
    pub const SCHEMA_REGISTRY: Self = Self(i64::from_be_bytes(*b"klamm-sr"));
}

impl ProducerEpoch {
    pub const NONE: Self = Self(-1);
}

impl Sequence {
    pub const NONE: Self = Self(-1);

    /// Returns the sequence number `count` records later, wrapping past `i32::MAX` to 0.
    pub fn plus(self, count: i32) -> Self {
        let sum = i64::from(self.0) + i64::from(count);
        let span = i64::from(i32::MAX) + 1;
        Self(sum.rem_euclid(span) as i32)
    }
}

impl Timestamp {
    pub const NONE: Self = Self(-1);

    pub fn plus_ms(self, ms: i64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds from `earlier` to `self`, which are negative if `earlier` is later than `self`.
    pub fn ms_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The addition saturates, because an offset from the network must never cause an overflow panic.
impl Add<i64> for Offset {
    type Output = Self;
    fn add(self, count: i64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

impl AddAssign<i64> for Offset {
    fn add_assign(&mut self, count: i64) {
        *self = *self + count;
    }
}

impl Sub<i64> for Offset {
    type Output = Self;
    fn sub(self, count: i64) -> Self {
        Self(self.0.saturating_sub(count))
    }
}

/// Computes the distance between two offsets.
impl Sub for Offset {
    type Output = i64;
    fn sub(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }
}

impl LeaderEpoch {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_wrap_to_zero() {
        assert_eq!(Sequence(i32::MAX).plus(1), Sequence(0));
        assert_eq!(Sequence(i32::MAX - 1).plus(3), Sequence(1));
        assert_eq!(Sequence(0).plus(5), Sequence(5));
    }

    #[test]
    fn offsets_saturate() {
        assert_eq!(Offset(i64::MAX) + 1, Offset(i64::MAX));
        assert_eq!(Offset(7) - Offset(3), 4);
    }
}
