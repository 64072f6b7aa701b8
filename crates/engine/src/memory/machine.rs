//! The memory that the container or the machine offers this process.

use std::fs;
use std::path::Path;

const CONTROL_GROUPS: &str = "/sys/fs/cgroup";

/// The smallest of the machine's memory and the limits of this process's control groups, if any is known.
pub(super) fn available_bytes() -> Option<u64> {
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limit_files(&membership).into_iter().filter_map(|file| {
        // A group without a limit holds `max`.
        fs::read_to_string(file).ok()?.trim().parse::<u64>().ok()
    });
    let machine = fs::read_to_string("/proc/meminfo").ok();
    limits.chain(machine.as_deref().and_then(total_bytes)).min()
}

/// The files that may limit a process: those of its group and of each ancestor, in cgroup versions 1 and 2.
fn limit_files(membership: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (root, name) = match fields.next() {
            Some("") => ("", "memory.max"),
            Some("memory") => ("/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        for group in Path::new(fields.next().unwrap_or("/")).ancestors() {
            let file = group.join(name);
            files.push(format!("{CONTROL_GROUPS}{root}{}", file.display()));
        }
    }
    files
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let mut lines = meminfo.lines();
    let line = lines.find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_enclosing_groups_count() {
        assert_eq!(limit_files("0::/\n"), ["/sys/fs/cgroup/memory.max"]);
        assert_eq!(
            limit_files("5:cpu:/a\n4:memory:/docker\n0::/system.slice/t.service\n"),
            [
                "/sys/fs/cgroup/memory/docker/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "/sys/fs/cgroup/system.slice/t.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max",
            ]
        );
    }

    #[test]
    fn the_machine_reports_kibibytes() {
        let meminfo = "MemTotal:       2048 kB\nMemFree: 1 kB\n";
        assert_eq!(total_bytes(meminfo), Some(2 << 20));
        assert_eq!(total_bytes(""), None);
    }
}
