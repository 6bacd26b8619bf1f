//! The memory limits of control groups, which containers and service managers set.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// Returns the smallest limit of the control groups of this process and of their parents (versions 1 and 2), in bytes.
pub(crate) fn container_limit_bytes() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mounts = read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let limits = limit_files(&groups, &mounts).into_iter().filter_map(|file| {
        // "max" in version 2 means no limit.
        read_to_string(file).ok()?.trim().parse().ok()
    });
    limits.min()
}

/// Returns the files that may hold a limit for a process with this `/proc/self/cgroup` and `/proc/self/mountinfo`:
/// those of its groups and of all visible parents.
fn limit_files(groups: &str, mounts: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        // hierarchy:controllers:group; version 2 names no controllers.
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (kind, names): (_, &[&str]) = match controllers {
            "" => ("cgroup2", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|one| one == "memory") => {
                ("cgroup", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for (root, mount_point) in mounts.lines().filter_map(|line| cgroup_mount(line, kind)) {
            // A container may see its own group as the root although the path is that of the host.
            let below = Path::new(group).strip_prefix(root).unwrap_or(Path::new(""));
            for ancestor in below.ancestors() {
                files.extend(names.iter().map(|name| mount_point.join(ancestor).join(name)));
            }
        }
    }
    files
}

/// Returns the mounted group and its mount point, if a line of `mountinfo` mounts groups of that kind with the memory
/// controller.
fn cgroup_mount<'a>(line: &'a str, kind: &str) -> Option<(&'a Path, &'a Path)> {
    let (mount, system) = line.split_once(" - ")?;
    let mut mount = mount.split(' ').skip(3);
    let root = mount.next()?;
    let mount_point = mount.next()?;
    let mut system = system.split(' ');
    let is_kind = system.next()? == kind;
    let has_memory = kind == "cgroup2" || system.nth(1)?.split(',').any(|one| one == "memory");
    (is_kind && has_memory).then_some((Path::new(root), Path::new(mount_point)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(groups: &str, mounts: &str) -> Vec<String> {
        limit_files(groups, mounts).iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn a_group_and_all_above_it_may_limit_a_process() {
        let mount =
            "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
        let service = files("0::/system.slice/annulet.service\n", mount);
        let folders = ["system.slice/annulet.service/", "system.slice/", ""];
        let expected = folders.iter().flat_map(|folder| {
            ["max", "high"].map(|name| format!("/sys/fs/cgroup/{folder}memory.{name}"))
        });
        assert_eq!(service, expected.collect::<Vec<_>>());
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_top() {
        let groups = "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n0::/docker/1f\n";
        let mounts = "40 35 0:31 /docker/1f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                      41 35 0:32 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        assert_eq!(files(groups, mounts), ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
        let elsewhere = "4:memory:/outer/1f\n";
        assert_eq!(files(elsewhere, mounts), ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
    }
}
