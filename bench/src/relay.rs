//! The floor probe: the least work that replicating a produce request takes.
//!
//! A leader process receives frames, checksums them, appends them to a file and sends them on to two follower processes,
//! which do the same and acknowledge. There is no request parsing, index, fetch request or writeback.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use anyhow::{Context, Result, ensure};

const BUFFER_BYTES: usize = 1 << 20;
const LENGTH_BYTES: usize = 4;

/// Serves connections until the process is killed. `ports` is the own port, followed by the ports of any followers.
pub(crate) fn serve(ports: &[u16], directory: &Path) -> Result<()> {
    let (port, followers) = ports.split_first().context("the relay needs a port")?;
    for (number, stream) in TcpListener::bind(("127.0.0.1", *port))?.incoming().enumerate() {
        let (stream, followers) = (stream?, followers.to_vec());
        let path = directory.join(format!("{port}-{number}"));
        thread::spawn(move || relay(stream, &followers, &path).inspect_err(|error| eprintln!("relay: {error:#}")));
    }
    Ok(())
}

fn relay(mut stream: TcpStream, follower_ports: &[u16], path: &Path) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut followers = Vec::new();
    for port in follower_ports {
        let follower = TcpStream::connect(("127.0.0.1", *port))?;
        follower.set_nodelay(true)?;
        followers.push(follower);
    }
    let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
    let (mut buffer, mut filled, mut position) = (vec![0; BUFFER_BYTES], 0, 0);
    loop {
        match stream.read(&mut buffer[filled..])? {
            0 => return Ok(()),
            count => filled += count,
        }
        let (frames, bytes) = checksum_frames(&buffer[..filled]);
        ensure!(
            frames > 0 || filled < BUFFER_BYTES,
            "a frame exceeds {BUFFER_BYTES} bytes"
        );
        if frames == 0 {
            continue;
        }
        let end = position + bytes as u64;
        file.write_all(&buffer[..bytes])?;
        for follower in &followers {
            let mut sent = position;
            while sent < end {
                let remaining = (end - sent) as usize;
                rustix::fs::sendfile(follower, &file, Some(&mut sent), remaining)?;
            }
        }
        // An acknowledgement is an empty frame.
        let mut acknowledgements = vec![0; frames * LENGTH_BYTES];
        for follower in &mut followers {
            follower.read_exact(&mut acknowledgements)?;
        }
        stream.write_all(&acknowledgements)?;
        buffer.copy_within(bytes..filled, 0);
        (filled, position) = (filled - bytes, end);
    }
}

/// Checksums the complete frames at the start of `received`. Returns their number and total size.
fn checksum_frames(received: &[u8]) -> (usize, usize) {
    let (mut frames, mut rest) = (0, received);
    while let Some((length, after)) = rest.split_first_chunk::<LENGTH_BYTES>()
        && let Some((frame, after)) = after.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        std::hint::black_box(crc_fast::crc32_iscsi(frame));
        (frames, rest) = (frames + 1, after);
    }
    (frames, received.len() - rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_frame_is_left_for_the_next_read() {
        assert_eq!(checksum_frames(&[0, 0, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0, 2, 7]), (2, 9));
        assert_eq!(checksum_frames(&[0, 0]), (0, 0));
    }
}
