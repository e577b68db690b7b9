//! Tests the file system operations whose behavior depends on the kernel.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use klamm_io::{Disk, DiskThreads, OpenMode, RealDisk};
use rustix::fs::FlockOperation;

const PROBE: &str = "KLAMM_TEST_LOCK_PROBE";

/// Returns whether another process can take the lock that a JVM would use: a record lock on the whole file.
fn jvm_could_lock(path: &Path) -> bool {
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "real_disk::a_lock_excludes_all_other_holders"])
        .env(PROBE, path)
        .output()
        .unwrap()
        .status;
    match status.code() {
        Some(ACQUIRED) => true,
        Some(EXCLUDED) => false,
        other => panic!("the probe exited with {other:?}"),
    }
}

const ACQUIRED: i32 = 10;
const EXCLUDED: i32 = 11;

#[test]
fn a_lock_excludes_all_other_holders() {
    if let Some(path) = std::env::var_os(PROBE) {
        let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
        let outcome = rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive);
        std::process::exit(if outcome.is_ok() { ACQUIRED } else { EXCLUDED });
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(".lock");
    let lock = RealDisk.lock(&path).unwrap();
    assert!(!jvm_could_lock(&path));
    // A second attempt to lock the file in this process fails, and closing that attempt's file descriptor does not release
    // the first lock.
    assert_eq!(RealDisk.lock(&path).err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(RealDisk.open(&path, OpenMode::ReadWrite).unwrap());
    assert_eq!(RealDisk.read(&path).unwrap(), b"");
    assert!(!jvm_could_lock(&path));
    drop(lock);
    assert!(jvm_could_lock(&path));
    RealDisk.lock(&path).unwrap();
}

#[test]
fn a_record_lock_blocks_locking() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(".lock");
    let file = fs::File::create(&path).unwrap();
    // A record lock held by this same process still conflicts with an open file description lock.
    rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
    assert_eq!(RealDisk.lock(&path).err().unwrap().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_listing_is_sorted_and_follows_links() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::create_dir(at("t-1")).unwrap();
    fs::write(at("b"), b"12345").unwrap();
    std::os::unix::fs::symlink(at("t-1"), at("a-link")).unwrap();
    std::os::unix::fs::symlink(at("b"), at("c-link")).unwrap();
    std::os::unix::fs::symlink(at("gone"), at("dangling")).unwrap();
    let entries = RealDisk.list(dir.path()).unwrap();
    let entries: Vec<_> = entries.iter().map(|e| (&*e.name, e.is_dir, e.len)).collect();
    assert_eq!(
        entries,
        [
            ("a-link", true, 0),
            ("b", false, 5),
            ("c-link", false, 5),
            ("t-1", true, 0)
        ]
    );
}

#[test]
fn cold_ranges_are_detected_and_prefetching_caches_them() {
    // Use the target directory, because the temporary directory may be in memory, where files are always cached.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = RealDisk.open(&dir.path().join("segment"), OpenMode::CreateNew).unwrap();
    let len = 4 << 20;
    file.write_all_at(&vec![1; len as usize], 0).unwrap();
    for range in [
        0..len,
        0..1,
        4_095..4_097,
        len - 1..len,
        0..0,
        0..len + 100_000,
        len..len + 1,
    ] {
        assert!(file.is_cached(range.clone()), "{range:?} was just written");
    }
    file.sync_all().unwrap();
    file.dont_need(0..len);
    if file.is_cached(0..len) {
        // Skip the rest of the test, because the platform ignores the hint or the file system keeps all files in memory.
        return;
    }
    assert!(!file.is_cached(1 << 20..2 << 20));
    file.read_exact_at(&mut vec![0; 1 << 20], 1 << 20).unwrap();
    assert!(file.is_cached(1 << 20..2 << 20));
}

#[test]
fn a_read_into_a_new_buffer_returns_exactly_the_range() {
    let dir = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&dir.path().join("segment"), OpenMode::CreateNew).unwrap();
    file.write_all_at(b"abcdef", 0).unwrap();
    assert_eq!(file.read_to_vec(1, 3).unwrap(), b"bcd");
    assert_eq!(file.read_to_vec(9, 0).unwrap(), b"");
    assert_eq!(file.read_to_vec(4, 3).unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[test]
fn a_pipe_is_read_until_eof() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::Write::write_all(&mut writer, b"key=value\n").unwrap();
    drop(writer);
    let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    assert_eq!(RealDisk.read(Path::new(&path)).unwrap(), b"key=value\n");
}

#[test]
fn replacing_leaves_one_complete_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("recovery-point-offset-checkpoint");
    for content in [&b"0\n1\nt 0 5\n"[..], b"", b"0\n0\n"] {
        RealDisk.replace(&path, content).unwrap();
        assert_eq!(RealDisk.read(&path).unwrap(), content);
    }
    assert_eq!(RealDisk.list(dir.path()).unwrap().len(), 1);
}

#[test]
fn open_modes_behave_as_documented() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    let open = |mode| RealDisk.open(&path, mode).map(|_| ()).map_err(|e| e.kind());
    assert_eq!(open(OpenMode::Read), Err(ErrorKind::NotFound));
    assert_eq!(open(OpenMode::ReadWrite), Err(ErrorKind::NotFound));
    assert_eq!(open(OpenMode::CreateNew), Ok(()));
    assert_eq!(open(OpenMode::CreateNew), Err(ErrorKind::AlreadyExists));
    assert_eq!(open(OpenMode::Create), Ok(()));
    let read_only = RealDisk.open(&path, OpenMode::Read).unwrap();
    assert!(read_only.write_all_at(b"x", 0).is_err());
}

#[test]
fn a_file_system_is_synced_through_any_of_its_directories() {
    let dir = tempfile::tempdir().unwrap();
    RealDisk.sync_file_system(dir.path()).unwrap();
    assert!(RealDisk.sync_file_system(&dir.path().join("none")).is_err());
}

#[test]
fn raising_the_open_file_limit_is_idempotent() {
    let raised = klamm_io::raise_open_files_limit().unwrap();
    assert!(raised >= 256, "{raised}");
    assert_eq!(klamm_io::raise_open_files_limit().unwrap(), raised);
    assert_eq!(RealDisk.open_files_max(), raised);
}

#[test]
fn file_descriptor_exhaustion_is_distinguished_from_disk_errors() {
    for (errno, expected) in [(24, true), (23, true), (5, false), (28, false), (2, false)] {
        let error = std::io::Error::from_raw_os_error(errno);
        assert_eq!(klamm_io::is_out_of_descriptors(&error), expected, "{errno}");
    }
}

#[test]
fn append_survives_rotation_and_creates_owner_only_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lines");
    let renamed = dir.path().join("lines.1");
    RealDisk.append(&path, b"one\n").unwrap();
    // Another program appends to the same file.
    let mut other = fs::OpenOptions::new().append(true).open(&path).unwrap();
    std::io::Write::write_all(&mut other, b"two\n").unwrap();
    RealDisk.append(&path, b"three\n").unwrap();
    fs::rename(&path, &renamed).unwrap();
    RealDisk.append(&path, b"four\n").unwrap();
    assert_eq!(fs::read(&renamed).unwrap(), b"one\ntwo\nthree\n");
    assert_eq!(fs::read(&path).unwrap(), b"four\n");
    let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&path).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn read_small_rejects_large_files_and_devices() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("small");
    std::fs::write(&path, b"1234").unwrap();
    assert_eq!(RealDisk.read_small(&path, 4).unwrap(), b"1234");
    let error_kind = |path: &Path, bytes_max| RealDisk.read_small(path, bytes_max).unwrap_err().kind();
    assert_eq!(error_kind(&path, 3), ErrorKind::FileTooLarge);
    assert_eq!(error_kind(Path::new("/dev/zero"), 4), ErrorKind::InvalidInput);
}

#[test]
fn empty_pieces_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pieces");
    fs::write(&path, b"1234").unwrap();
    let file = RealDisk.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_all_pieces_at(&[b"", b""], 0).unwrap();
    file.write_all_pieces_at(&[b"", b"ab", b"", b"c", b""], 2).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"12abc");
}

#[test]
fn a_sync_on_a_request_thread_fails_a_debug_assertion() {
    let sync = || RealDisk.sync_dir(tempfile::tempdir().unwrap().path()).unwrap();
    let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
    thread("klamm-disk-0").spawn(sync).unwrap().join().unwrap();
    let exempt = thread("klamm-net-0").spawn(move || DiskThreads::allow_inline_sync(sync));
    exempt.unwrap().join().unwrap();
    let result = thread("klamm-net-0").spawn(sync).unwrap().join();
    assert_eq!(result.is_err(), cfg!(debug_assertions));
}
