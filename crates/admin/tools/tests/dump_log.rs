//! Tests that `dump-log` prints the same output as Kafka 4.3.1's tool for the same files.
//!
//! `tests/dump_log` holds a partition with transactions, a cluster metadata snapshot and a partition of
//! `__consumer_offsets`, all written by Kafka 4.3.1, along with the output of its `kafka-dump-log`.

use crate::runner::run_tool;

/// Runs the tool on files in `tests/dump_log`. Returns its exit code, standard output and standard error. Paths in the
/// output are rewritten to match the paths in the recorded output of Kafka's tool.
fn dump(files: &[&str], options: &[&str]) -> (u8, String, String) {
    let root = format!("{}/tests/dump_log/", env!("CARGO_MANIFEST_DIR"));
    let paths: Vec<String> = files.iter().map(|file| format!("{root}{file}")).collect();
    let paths = paths.join(",");
    let mut args = vec!["--files", paths.as_str()];
    args.extend_from_slice(options);
    let (code, out, err) = run_tool("dump-log", &args, "");
    (code, out.replace(&root, ""), err.replace(&root, ""))
}

#[test]
fn output_matches_kafka() {
    let check = |files: &[&str], options: &[&str], expected: &str| {
        let (code, out, err) = dump(files, options);
        assert_eq!((code, err.as_str()), (0, ""), "{files:?}");
        for (line, (ours, kafkas)) in out.lines().zip(expected.lines()).enumerate() {
            assert_eq!(ours, kafkas, "{files:?} line {}", line + 1);
        }
        assert_eq!(out.lines().count(), expected.lines().count(), "{files:?}");
    };
    check(
        &["payments-1-0/00000000000000000000.log"],
        &["--print-data-log", "--max-bytes", "700"],
        include_str!("dump_log/segment.txt"),
    );
    check(
        &[
            "payments-1-0/00000000000000000000.timeindex",
            "payments-1-0/00000000000000000000.txnindex",
            "payments-1-0/00000000000000000049.snapshot",
        ],
        &[],
        include_str!("dump_log/indexes.txt"),
    );
    check(
        &[
            "bootstrap.checkpoint",
            "__cluster_metadata-0/00000000000000000092-0000000001.checkpoint",
        ],
        &["--cluster-metadata-decoder"],
        include_str!("dump_log/snapshot.txt"),
    );
    check(
        &["__consumer_offsets-10/00000000000000000000.log"],
        &["--offsets-decoder", "--skip-record-metadata"],
        include_str!("dump_log/offsets.txt"),
    );
}

#[test]
fn errors_are_reported() {
    let check = |files: &[&str], options: &[&str], code: u8, message: &str| {
        let (actual, _, err) = dump(files, options);
        assert_eq!((actual, err.lines().next()), (code, Some(message)), "{files:?}");
    };
    check(
        &["nosuch/1.log"],
        &[],
        1,
        "Exception in thread \"main\" java.nio.file.NoSuchFileException: nosuch/1.log",
    );
    check(&["segment.txt"], &[], 0, "Ignoring unknown file segment.txt");
    check(&["segment.txt"], &["--bogus"], 1, "bogus is not a recognized option");
}
