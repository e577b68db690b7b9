//! Watches the reader of standard output, so that a group commits no record that is still in a pipe.

use std::io::{self, ErrorKind, stdout};
use std::time::Duration;

use klamm_io::time;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};

pub(super) fn is_output_a_pipe() -> bool {
    fstat(stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

/// Blocks until the reader has taken all bytes from the pipe, or fails if it exits first.
pub(super) fn wait_until_read() -> io::Result<()> {
    let mut wait_nanos = WAIT_NANOS_MIN;
    while rustix::io::ioctl_fionread(stdout())? > 0 {
        if is_closed_within(wait_nanos) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        wait_nanos = (2 * wait_nanos).min(WAIT_NANOS_MAX);
    }
    Ok(())
}

/// Returns once the reader has closed the pipe.
pub(super) async fn wait_until_closed() {
    while !is_closed_within(0) {
        time::sleep(CHECK_INTERVAL).await;
    }
}

fn is_closed_within(nanos: i64) -> bool {
    let output = stdout();
    // Only an error ends the wait for no event.
    let mut descriptors = [PollFd::new(&output, PollFlags::empty())];
    let timeout = Timespec {
        tv_sec: 0,
        tv_nsec: nanos,
    };
    poll(&mut descriptors, Some(&timeout)).is_ok_and(|count| count > 0)
}

const WAIT_NANOS_MIN: i64 = 50_000;
const WAIT_NANOS_MAX: i64 = 20_000_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
