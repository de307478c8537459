//! The limit that cgroups, of version 1 or 2, set on the memory of this process.

use std::fs;
use std::path::{Path, PathBuf};

use crate::sys::MemoryLimit;

const MOUNT: &str = "/sys/fs/cgroup";

pub(super) fn memory_limit() -> Option<MemoryLimit> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_limit(&memberships, Path::new(MOUNT))
}

/// Each cgroup above that of the process limits it, too. A container may see its own cgroup at the
/// top of the mount, under a path that does not exist there.
fn lowest_limit(memberships: &str, mount: &Path) -> Option<MemoryLimit> {
    let files = memberships.lines().flat_map(|line| limit_files(line, mount));
    let limits = files.filter_map(|file| {
        // Without a limit, version 2 says "max", and version 1 has a number beyond any memory.
        let bytes = fs::read_to_string(&file).ok()?.trim().parse().ok()?;
        Some(MemoryLimit { bytes, file })
    });
    limits.min_by_key(|limit| limit.bytes)
}

/// `membership` is `ID:CONTROLLERS:PATH`, without controllers in version 2.
fn limit_files(membership: &str, mount: &Path) -> Vec<PathBuf> {
    let mut fields = membership.splitn(3, ':').skip(1);
    let Some((controllers, path)) = fields.next().zip(fields.next()) else { return Vec::new() };

    let (top, names) = if controllers.is_empty() {
        (mount.to_owned(), ["memory.max", "memory.high"].as_slice())
    } else if controllers.split(',').any(|controller| controller == "memory") {
        (mount.join("memory"), ["memory.limit_in_bytes"].as_slice())
    } else {
        return Vec::new();
    };

    let cgroups = Path::new(path.trim_start_matches('/')).ancestors().map(|path| top.join(path));
    cgroups.flat_map(|cgroup| names.iter().map(move |name| cgroup.join(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        lowest_limit(memberships, mount.path()).map(|limit| limit.bytes)
    }

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_those_above_it_counts() {
        let service = "0::/system.slice/ottla.service\n";
        let unlimited = ("system.slice/ottla.service/memory.max", "max\n");
        let slice = ("system.slice/memory.max", "2000\n");
        let throttled = ("system.slice/ottla.service/memory.high", "1000\n");
        assert_eq!(limit(service, &[unlimited]), None);
        assert_eq!(limit(service, &[unlimited, slice]), Some(2000));
        assert_eq!(limit(service, &[unlimited, slice, throttled]), Some(1000));
    }

    #[test]
    fn a_container_finds_its_limit_at_the_top() {
        assert_eq!(limit("0::/\n", &[("memory.max", "3000\n")]), Some(3000));

        let version_1 = "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\nbroken\n0::/\n";
        assert_eq!(limit(version_1, &[("memory/memory.limit_in_bytes", "4000\n")]), Some(4000));
    }
}
