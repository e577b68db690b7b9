//! Simulates a machine that can lose power. The machine has its own file system on a loop device, and a power loss discards
//! unsynced writes. The machine's processes see a new boot ID and boot time after each boot. Requires root privileges.

use std::fs;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::program::Program;

/// The size of the disk image. It is sparse, so only written data uses space.
const DISK_BYTES: u64 = 4 << 30;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// A Python script that shuts down the file system with `EXT4_IOC_SHUTDOWN` and `EXT4_GOING_FLAGS_NOLOGFLUSH`. Afterwards
/// no write reaches the device, not even a journal write.
const POWER_LOSS_SCRIPT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";
/// A shell script that runs a command with a fake boot ID. The first argument is the boot ID file; the rest is the command.
const BOOT_ID_SCRIPT: &str = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;
/// A shell script that freezes a file system, prints a line, and thaws the file system when stdin closes. It accepts only
/// the mount point of a loop device, because `fsfreeze` on any other directory would freeze a file system of the host.
const FREEZE_SCRIPT: &str = r#"trap '' HUP INT PIPE TERM
findmnt --noheadings --output SOURCE --mountpoint "$0" | grep -q '^/dev/loop' || exit 1
fsfreeze --freeze "$0" || exit 1
echo
read -r _
exec fsfreeze --unfreeze "$0""#;

/// A simulated machine. Its file system is unmounted on drop.
#[derive(Debug)]
pub(crate) struct Machine {
    /// The mount point of the file system.
    root: PathBuf,
    /// The file that contains the boot ID.
    boot_id: PathBuf,
    /// The host's uptime at the last simulated boot, in seconds.
    started_at: u64,
}

impl Machine {
    /// Creates a machine with an empty file system mounted at `root`.
    pub(crate) fn new(root: &Path) -> Result<Self> {
        fs::create_dir_all(root)?;
        let image = root.with_extension("disk");
        fs::File::create(&image)?.set_len(DISK_BYTES)?;
        run("mkfs.ext4", &["-q", "-F"], &[&image])?;
        let mut machine = Self {
            root: root.to_owned(),
            boot_id: root.with_extension("boot-id"),
            started_at: 0,
        };
        machine.start()?;
        Ok(machine)
    }

    fn start(&mut self) -> Result<()> {
        run(
            "mount",
            &["-o", "loop"],
            &[&self.root.with_extension("disk"), &self.root],
        )?;
        fs::copy("/proc/sys/kernel/random/uuid", &self.boot_id)?;
        let uptime = fs::read_to_string("/proc/uptime")?;
        let seconds = uptime.split('.').next().and_then(|seconds| seconds.parse().ok());
        self.started_at = seconds.context("/proc/uptime")?;
        Ok(())
    }

    /// Syncs the file system, as if the machine had been idle for a long time.
    pub(crate) fn sync_disk(&self) -> Result<()> {
        run("sync", &["--file-system"], &[&self.root])
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Blocks all writes to the file system until the result is dropped.
    pub(crate) fn freeze_disk(&self) -> Result<DiskFreeze> {
        let mut shell = Command::new("sh");
        shell.args(["-c", FREEZE_SCRIPT]).arg(&self.root).process_group(0);
        let mut freeze = DiskFreeze(shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let confirmed = freeze.0.stdout.take().context("stdout")?.read_exact(&mut [0]);
        confirmed.with_context(|| format!("cannot freeze {}", self.root.display()))?;
        Ok(freeze)
    }

    /// Returns the command line prefix that runs a process on this machine.
    pub(crate) fn command(&self) -> Vec<String> {
        let boot_time = format!("-{}", self.started_at.saturating_sub(1));
        let boot_id = self.boot_id.display().to_string();
        let unshare = [
            "unshare",
            "--mount",
            "--propagation=slave",
            "--time",
            "--boottime",
            &boot_time,
        ];
        let words = unshare.into_iter().chain(["sh", "-c", BOOT_ID_SCRIPT, &boot_id]);
        words.map(str::to_owned).collect()
    }

    /// Simulates a power loss. The machine's processes must be killed before [`Self::restore`].
    pub(crate) fn cut_power(&self) -> Result<()> {
        fs::write(self.marker(), "not synced")?;
        run("python3", &["-c", POWER_LOSS_SCRIPT], &[&self.root])
    }

    /// Boots the machine from its disk. Returns whether the power loss discarded the last write, which is not guaranteed
    /// because the kernel may have flushed that write just before.
    pub(crate) fn restore(&mut self) -> Result<bool> {
        run("umount", &[], &[&self.root])?;
        let before = fs::read_to_string(&self.boot_id)?;
        self.start()?;
        ensure!(before != fs::read_to_string(&self.boot_id)?, "{BOOT_ID} did not change");
        let marker = fs::read(self.marker()).unwrap_or_default();
        Ok(marker.is_empty())
    }

    fn marker(&self) -> PathBuf {
        self.root.join("written-last")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Only unmount the file system. The disk image is kept for debugging.
        let _ = run("umount", &[], &[&self.root]);
    }
}

/// A frozen file system. A process in its own process group thaws it on drop, and also if the test is killed.
///
/// Drop it before killing a process that writes to the file system, because a blocked writer cannot exit.
#[derive(Debug)]
pub(crate) struct DiskFreeze(Child);

impl Drop for DiskFreeze {
    fn drop(&mut self) {
        // `wait` closes stdin first. The script prints its own errors.
        let _ = self.0.wait();
    }
}

fn run(program: &str, arguments: &[&str], paths: &[&Path]) -> Result<()> {
    let paths: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    Program::new(program, arguments).arguments(&paths).run_checked()?;
    Ok(())
}
