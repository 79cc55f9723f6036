//! The memory that Linux lets the server use: the machine's RAM, or a lower cgroup limit.

use std::path::Path;

pub struct MemoryLimit {
    pub bytes: u64,
    pub is_cgroup: bool,
    /// False if shared memory is in huge pages, which a cgroup's limit does not count.
    pub includes_shared_memory: bool,
}

/// `None` without `/proc`.
pub fn current() -> Option<MemoryLimit> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let kilobytes = |file: &str, field: &str| -> Option<u64> {
        read(file.as_ref())?.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
    };
    let ram = kilobytes("/proc/meminfo", "MemTotal:")? * 1024;
    let cgroup = cgroup_limit(read).filter(|limit| *limit < ram);
    let includes_shared_memory = cgroup.is_none() || kilobytes("/proc/self/status", "HugetlbPages:").unwrap_or(0) == 0;
    Some(MemoryLimit { bytes: cgroup.unwrap_or(ram), is_cgroup: cgroup.is_some(), includes_shared_memory })
}

/// The lowest limit of this process's cgroup and its ancestors. In a container, the mount's root may be the process's own cgroup.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limit_of = |membership: &str| {
        let (controllers, group) = membership.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            _ if controllers.split(',').any(|name| name == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let mount = Path::new("/sys/fs/cgroup").join(controllers);
        Path::new(group)
            .ancestors()
            .filter_map(|group| read(&mount.join(group).join(file))?.trim().parse::<u64>().ok())
            .min()
    };
    read("/proc/self/cgroup".as_ref())?.lines().filter_map(limit_of).min()
}

/// The bytes that one process may map (`ulimit -v`).
pub fn address_space() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
    // SAFETY: writes only `limit`, and leaves it unchanged on failure.
    unsafe { libc::getrlimit(libc::RLIMIT_AS, &mut limit) };
    limit.rlim_cur
}

/// The size of the file system that holds POSIX shared memory; 0 if it is unknown.
pub fn dynamic_shared_memory() -> u64 {
    // SAFETY: the structure has only integers, and the call writes nothing else.
    unsafe {
        let mut status: libc::statvfs = std::mem::zeroed();
        libc::statvfs(c"/dev/shm".as_ptr(), &mut status);
        status.f_blocks * status.f_frsize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(|path| match path.strip_prefix("/sys/fs/cgroup") {
            Ok(path) => files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| format!("{text}\n")),
            Err(_) => Some(membership.into()),
        })
    }

    #[test]
    fn the_lowest_cgroup_limit_applies() {
        let files =
            [("a/b/c/memory.max", "max"), ("a/b/memory.max", "900"), ("a/memory.max", "700"), ("z/memory.max", "1")];
        assert_eq!(limit("0::/a/b/c\n", &files), Some(700));
        assert_eq!(limit("0::/\n", &[("memory.max", "max")]), None);
        assert_eq!(
            limit("5:cpu:/\n4:memory:/docker/1f\n0::/\n", &[("memory/memory.limit_in_bytes", "500")]),
            Some(500)
        );
    }
}
