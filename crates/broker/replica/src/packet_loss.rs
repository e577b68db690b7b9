//! Detects packet loss at this host from the kernel's TCP counters, which a slow CPU or disk does not affect.

use std::path::Path;

use klamm_io::Disk;

/// The numbers of TCP segments that this network namespace has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpCounters {
    sent: u64,
    retransmitted: u64,
}

impl TcpCounters {
    /// Returns `None` if the operating system does not provide the counters.
    pub(crate) fn read(disk: &dyn Disk) -> Option<Self> {
        let bytes = disk.read(Path::new("/proc/net/snmp")).ok()?;
        Self::parse(&String::from_utf8_lossy(&bytes))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
        let names = lines.next()?;
        let values = lines.next()?;
        let counter = |wanted: &str| -> Option<u64> {
            let column = names.split_whitespace().position(|name| name == wanted)?;
            values.split_whitespace().nth(column)?.parse().ok()
        };
        Some(Self {
            sent: counter("OutSegs")?,
            retransmitted: counter("RetransSegs")?,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct PacketLossDetector {
    previous: Option<TcpCounters>,
    /// One bit for each of the last five intervals, which is set if at least a tenth of the segments were retransmitted.
    lossy_intervals: u8,
}

impl PacketLossDetector {
    /// Records the counters at the end of an interval. `None` discards all evidence.
    pub(crate) fn record(&mut self, counters: Option<TcpCounters>) {
        let Some((before, after)) = std::mem::replace(&mut self.previous, counters).zip(counters) else {
            self.lossy_intervals = 0;
            return;
        };
        let retransmitted = after.retransmitted.saturating_sub(before.retransmitted);
        let is_lossy = retransmitted > 1 && retransmitted >= after.sent.saturating_sub(before.sent).div_ceil(10);
        self.lossy_intervals = ((self.lossy_intervals << 1) | u8::from(is_lossy)) & 0b1_1111;
    }

    pub(crate) fn is_suspected(&self) -> bool {
        self.lossy_intervals != 0
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.lossy_intervals.count_ones() >= 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_heavy_and_lasting_loss_is_confirmed() {
        for (totals, expected) in [([0, 30, 60, 90], true), ([0, 2, 4, 6], false), ([0, 90, 90, 90], false)] {
            let mut detector = PacketLossDetector::default();
            for (second, total) in totals.into_iter().enumerate() {
                let text = format!("Ip: A\nIp: 1\nTcp: MaxConn OutSegs RetransSegs\nTcp: -1 {second}00 {total}\n");
                detector.record(TcpCounters::parse(&text));
            }
            assert_eq!(detector.is_confirmed(), expected, "{totals:?}");
            detector.record(TcpCounters::parse("Tcp: OutSegs\nTcp: 7\n"));
            assert!(!detector.is_suspected());
        }
    }
}
