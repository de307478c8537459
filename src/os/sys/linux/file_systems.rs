//! What the kind of a file system means for syncs and locks.

use std::fs::File;

use crate::sys::is_missing;

/// The magic numbers of statfs(2).
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;
const F2FS: u32 = 0xF2F5_2010;
const BCACHEFS: u32 = 0xCA45_1A4E;
const TMPFS: u32 = 0x0102_1994;

/// On these, a syncfs writes everything, waits for it, and reports each failure. Elsewhere a
/// failing disk would acknowledge records that it does not have: FUSE answers at once and does
/// nothing, OpenZFS reports success on a suspended pool, and overlayfs does not report the failed
/// writes of its upper layer.
const WITH_RELIABLE_SYNCFS: [u32; 6] = [EXT4, XFS, BTRFS, F2FS, BCACHEFS, TMPFS];

/// Before Linux 5.8 syncfs reports no failed write-back, and before 5.17 no failed journal commit.
const KERNEL_MIN: (u32, u32) = (5, 17);

/// Another machine or process keeps the files of these.
const REMOTE: [(u32, &str); 14] = [
    (0x0000_6969, "NFS"),
    (0x0000_517B, "SMB"),
    (0xFF53_4D42, "SMB"),
    (0xFE53_4D42, "SMB"),
    (0x00C3_6400, "CephFS"),
    (0x0102_1997, "9P"),
    (0x5346_414F, "AFS"),
    (0x6B41_4653, "AFS"),
    (0x0BD0_0BD0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x0116_1970, "GFS2"),
    (0x7461_636F, "OCFS2"),
    (0x786F_4256, "vboxsf"),
    (0x6573_5546, "FUSE"),
];

pub(super) fn honours_syncfs(root: &File) -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    kind_of(root).is_some_and(|kind| is_reliable(kind, &release)) && has_syncfs_call()
}

/// The name of the file system, if it is a network file system or may stand for one.
pub(super) fn remote_name(file: &File) -> Option<&'static str> {
    let kind = kind_of(file)?;
    REMOTE.iter().find(|(remote, _)| *remote == kind).map(|(_, name)| *name)
}

/// Whether the file system is known to sync a directory when it is asked to.
pub(super) fn syncs_directories(dir: &File) -> bool {
    kind_of(dir).is_some_and(|kind| WITH_RELIABLE_SYNCFS.contains(&kind))
}

fn kind_of(file: &File) -> Option<u32> {
    Some(rustix::fs::fstatfs(file).ok()?.f_type as u32)
}

/// `release` is the kernel's, such as `6.1.0-13-amd64`.
fn is_reliable(file_system: u32, release: &str) -> bool {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse().ok());
    let kernel = numbers.next().flatten().zip(numbers.next().flatten());
    WITH_RELIABLE_SYNCFS.contains(&file_system) && kernel.is_some_and(|kernel| kernel >= KERNEL_MIN)
}

/// Files give up their descriptors on the strength of a later syncfs, so its absence must be known
/// before the first write.
fn has_syncfs_call() -> bool {
    // SAFETY: no descriptor has this number, so the call fails and does nothing.
    unsafe { libc::syncfs(-1) };
    !is_missing(super::last_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_used_only_where_it_reports_errors() {
        const ZFS: u32 = 0x2FC1_2FC1;
        const OVERLAYFS: u32 = 0x794C_7630;
        for release in ["5.17.0", "5.19-rc1", "6.1.0-13-amd64", "10.0"] {
            assert!(is_reliable(EXT4, release), "{release}");
            assert!(!is_reliable(ZFS, release), "{release}");
            assert!(!is_reliable(OVERLAYFS, release), "{release}");
        }
        for release in ["4.18.0-553.el8_10.x86_64", "5.4.0", "5.16.20", "6", "", "unknown"] {
            assert!(!is_reliable(XFS, release), "{release}");
        }
    }
}
