//! SplitMix64 with the 32-bit output of Java's `SplittableRandom`, so that a seed gives the same numbers as in Java.

pub(super) struct SplittableRandom {
    state: u64,
}

impl SplittableRandom {
    pub(super) fn new(seed: i64) -> Self {
        Self { state: seed as u64 }
    }

    /// Returns a uniformly distributed number below `limit`, which must be from 1 to `i32::MAX`: Java's `nextInt(limit)`.
    #[inline]
    pub(super) fn below(&mut self, limit: u32) -> u32 {
        if limit.is_power_of_two() {
            return self.next_u32() & (limit - 1);
        }
        loop {
            let candidate = self.next_u32() >> 1;
            let remainder = candidate % limit;
            // Reject a candidate in the last, incomplete block of `limit` values, because accepting it would bias the
            // result toward small numbers.
            if candidate - remainder + limit <= 1 << 31 {
                return remainder;
            }
        }
    }

    #[inline]
    fn next_u32(&mut self) -> u32 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 33)).wrapping_mul(0x62a9_d9ed_7997_05f5);
        ((mixed ^ (mixed >> 28)).wrapping_mul(0xcb24_d0a5_c88c_35b3) >> 32) as u32
    }
}
