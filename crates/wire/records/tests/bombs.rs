//! Tests that decompression bombs are rejected without buffering their output. The test measures the memory of the
//! whole process, so it runs again alone in a child process.

use klamm_records::validate::{AppendOrigin, AppendRules, ValidationContext, ValidationError, check};
use klamm_records::{BatchBuilder, BatchSpec, Compression, CompressionError, DecompressionLimits};
use klamm_types::{ErrorCode, Timestamp, TopicPartition};

/// Returns the peak resident memory so far, including that of C libraries.
fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// Returns a batch with one record whose value is `size` zeros.
fn bomb(codec: Compression, size: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchSpec {
        compression: codec,
        ..BatchSpec::default()
    });
    builder.push(Timestamp(0), None, Some(&vec![0; size]));
    builder.build()
}

fn validate(
    bytes: &mut [u8],
    compression: Option<Compression>,
    limits: DecompressionLimits,
) -> Result<(), ValidationError> {
    let partition = TopicPartition::new("t", 0);
    let rules = AppendRules {
        limits,
        ..crate::validate::lenient_rules(compression)
    };
    let context = ValidationContext {
        partition: &partition,
        origin: AppendOrigin::Client,
        now: Timestamp(0),
        rules: &rules,
    };
    check(bytes, &context).map(|_| ())
}

#[test]
fn bombs_are_rejected_without_buffering() {
    const IS_CHILD: &str = "KLAMM_TEST_BOMBS_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        return validate_bombs();
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "bombs::bombs_are_rejected_without_buffering"]);
    let output = String::from_utf8(child.env(IS_CHILD, "1").output().unwrap().stdout).unwrap();
    assert!(output.contains("ok. 1 passed"), "{output}");
}

fn validate_bombs() {
    const SIZE: usize = 48 << 20;
    let codecs = [
        Compression::Gzip { level: 1 },
        Compression::Lz4 { level: 9 },
        Compression::Snappy,
        Compression::Zstd { level: 3 },
    ];
    let limits = DecompressionLimits {
        bytes_max: 1 << 30,
        ratio_max: 10,
        bytes_always_allowed: SIZE as u64 / 2,
        ..DecompressionLimits::default()
    };
    let mut bombs: Vec<_> = codecs.iter().map(|codec| bomb(*codec, SIZE)).collect();
    // Reset the peak memory of this process, because building the decompression bombs raised it. Writing 5 to `clear_refs`
    // resets VmHWM; see proc(5).
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let before = peak_bytes();
    for (bomb, codec) in bombs.iter_mut().zip(codecs) {
        assert!(bomb.len() < SIZE / 20, "{codec:?} {}", bomb.len());
        let error = validate(&mut bomb.clone(), None, limits).unwrap_err();
        assert_eq!(error.code(), ErrorCode::CORRUPT_MESSAGE);
        let allowed = limits.allowed_bytes(bomb.len() - 61);
        assert_eq!(
            error,
            ValidationError::Compression(CompressionError::TooLarge { allowed }),
            "{codec:?}"
        );
        // With higher limits the batch is accepted, and its decompressed data is still not buffered.
        assert_eq!(
            validate(
                &mut bomb.clone(),
                None,
                DecompressionLimits {
                    bytes_always_allowed: 1 << 30,
                    ..limits
                }
            ),
            Ok(())
        );
        // Recompressing to another codec does not buffer the data either. Storing the batch uncompressed would exceed the
        // batch size limit, so that case is rejected.
        let other = if codec == Compression::Snappy {
            Compression::Gzip { level: 1 }
        } else {
            Compression::Snappy
        };
        let limits = DecompressionLimits {
            ratio_max: 1 << 20,
            ..limits
        };
        assert_eq!(validate(&mut bomb.clone(), Some(other), limits), Ok(()), "{codec:?}");
        assert_eq!(
            validate(bomb, Some(Compression::None), limits).unwrap_err().code(),
            ErrorCode::MESSAGE_TOO_LARGE
        );
    }
    let buffered = peak_bytes() - before;
    assert!(buffered < 16 << 20, "{buffered} bytes buffered");
}
