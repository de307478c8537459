//! Where one syncfs may replace the fsync of each file: it must write everything, wait for it, and report
//! each failure. Otherwise a failing disk would acknowledge records that it does not have.

use std::fs;

const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;
const F2FS: u32 = 0xF2F5_2010;
const BCACHEFS: u32 = 0xCA45_1A4E;
const TMPFS: u32 = 0x0102_1994;

/// FUSE answers at once and does nothing. OpenZFS reports success on a suspended pool. Overlayfs
/// does not report the failed writes of its upper layer.
const FILE_SYSTEMS: [u32; 6] = [EXT4, XFS, BTRFS, F2FS, BCACHEFS, TMPFS];

/// Before Linux 5.8 syncfs reports no failed write-back, and before 5.17 no failed journal commit.
const KERNEL_MIN: (u32, u32) = (5, 17);

pub(super) fn honours_syncfs(root: &fs::File) -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    rustix::fs::fstatfs(root).is_ok_and(|found| is_reliable(found.f_type as u32, &release))
}

/// `release` is the kernel's, such as `6.1.0-13-amd64`.
fn is_reliable(file_system: u32, release: &str) -> bool {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse().ok());
    let kernel = numbers.next().flatten().zip(numbers.next().flatten());
    FILE_SYSTEMS.contains(&file_system) && kernel.is_some_and(|kernel| kernel >= KERNEL_MIN)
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
