//! Reads the memory and CPU limits of the process's control group (cgroup), in either cgroup version.

use std::path::Path;

/// Returns the lowest memory limit of the process's cgroup and its ancestors in bytes, or `None` if there is no limit.
/// `memory.high` counts as a limit, because the kernel throttles a process that exceeds it.
pub(crate) fn memory_limit() -> Option<u64> {
    read_memory_limit(read_file)
}

/// Returns the lowest CPU quota of the process's cgroup and its ancestors in cores, rounded up as the JVM does, but at most
/// the cores of the CPU set. Returns `None` if there is no quota.
pub(crate) fn cpu_limit() -> Option<usize> {
    let quota = read_cpu_quota(read_file)?;
    let cpu_set = rustix::thread::sched_getaffinity(None).ok()?.count();
    usize::try_from(quota.min(cpu_set.into()).max(1)).ok()
}

fn read_file(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn read_memory_limit(read: impl Fn(&str) -> String) -> Option<u64> {
    let directories = directories(&read("/proc/self/cgroup"), "memory");
    let files = directories.iter().flat_map(|directory| {
        ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| format!("{directory}/{name}"))
    });
    let limits = files.filter_map(|file| read(&file).trim().parse::<u64>().ok());
    limits.filter(|bytes| *bytes < UNLIMITED_BYTES_MIN).min()
}

fn read_cpu_quota(read: impl Fn(&str) -> String) -> Option<u64> {
    let directories = directories(&read("/proc/self/cgroup"), "cpu");
    let quotas = directories.iter().filter_map(|directory| {
        // Version 2 has the quota and the period in one file. Without a quota, the first word is `max` or -1.
        let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        let text = files.map(|name| read(&format!("{directory}/{name}"))).join(" ");
        let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
        let quota_us = numbers.next()??;
        let period_us = numbers.next()?.filter(|period_us| *period_us > 0)?;
        Some(quota_us.div_ceil(period_us))
    });
    quotas.min()
}

/// Returns the directories of the process's cgroup and its ancestors that can have the limits of `controller`.
fn directories(groups: &str, controller: &str) -> Vec<String> {
    let mut directories = Vec::new();
    for line in groups.lines() {
        let (root, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup".to_owned(), group),
            [_, names, group] if names.split(',').any(|name| name == controller) => {
                (format!("/sys/fs/cgroup/{controller}"), group)
            }
            _ => continue,
        };
        for group in Path::new(group).ancestors() {
            directories.push(format!("{root}{}", group.to_string_lossy().trim_end_matches('/')));
        }
    }
    directories
}

/// Version 1 reports the absence of a limit as a number close to `i64::MAX`. Version 2 reports it as `max`.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reader for `/proc/self/cgroup` and the `files` of the cgroup file system.
    fn reader(groups: &str, files: &[(&str, &str)]) -> impl Fn(&str) -> String {
        move |path: &str| match path.strip_prefix("/sys/fs/cgroup/") {
            Some(name) => (files.iter().find(|file| file.0 == name)).map_or(String::new(), |file| file.1.into()),
            None => groups.to_owned(),
        }
    }

    #[test]
    fn a_cpu_quota_is_rounded_up() {
        let check = |groups: &str, files: &[(&str, &str)], expected: Option<u64>| {
            assert_eq!(read_cpu_quota(reader(groups, files)), expected, "{groups} {files:?}");
        };
        check("0::/a\n", &[("a/cpu.max", "190000 100000\n")], Some(2));
        check("0::/a\n", &[("a/cpu.max", "200000 100000\n")], Some(2));
        check("0::/a\n", &[("a/cpu.max", "max 100000\n")], None);
        check("0::/a\n", &[("a/cpu.max", "9 2\n"), ("cpu.max", "1 2\n")], Some(1));
        let version_1 = "3:cpuset:/\n2:cpu,cpuacct:/docker/1f\n";
        let period = ("cpu/cpu.cfs_period_us", "100000\n");
        check(version_1, &[("cpu/cpu.cfs_quota_us", "250000\n"), period], Some(3));
        check(version_1, &[("cpu/cpu.cfs_quota_us", "-1\n"), period], None);
    }

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let check = |groups: &str, files: &[(&str, &str)], expected: Option<u64>| {
            assert_eq!(read_memory_limit(reader(groups, files)), expected, "{groups} {files:?}");
        };
        let service = "0::/system.slice/klamm.service\n";
        let own = "system.slice/klamm.service/memory.max";
        let parent = "system.slice/memory.max";
        check(service, &[(own, "4096\n"), (parent, "8192\n")], Some(4096));
        check(service, &[(own, "max\n"), (parent, "8192\n")], Some(8192));
        check(service, &[(own, "max\n")], None);
        check("0::/\n", &[("memory.max", "4096\n")], Some(4096));
        check(
            "0::/\n",
            &[("memory.max", "8192\n"), ("memory.high", "4096\n")],
            Some(4096),
        );
        // Without a cgroup namespace, a container sees the host's path, but has its own group mounted at the root.
        let container = "3:cpu:/a\n2:memory:/docker/1f\n";
        let root = "memory/memory.limit_in_bytes";
        check(container, &[(root, "4096\n")], Some(4096));
        check(container, &[(root, "9223372036854771712\n")], None);
        check("", &[], None);
    }
}
