//! The lasting damage that a disk does to a file.

use std::ops::Range;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::NodeDisk;
use crate::prng::Prng;

const SECTOR_BYTES: u64 = 512;

/// How often a flipped bit in a text file turns a digit into another one. Most other flips only
/// make the file unparsable, which is the easy case.
const CHANGES_NUMBER: f64 = 0.7;

/// Plans name the kinds of the broker's own table.
pub type FileKind = ottla_storage::directory::file_kinds::FileKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileDamage {
    FlippedBit,
    /// Each read of one sector fails with EIO.
    BadSector,
    /// One sector reads as zeros.
    Zeros,
    Shortened,
    Missing,
}

impl FileDamage {
    pub const ALL: [FileDamage; 5] = [
        FileDamage::FlippedBit,
        FileDamage::BadSector,
        FileDamage::Zeros,
        FileDamage::Shortened,
        FileDamage::Missing,
    ];
}

impl NodeDisk {
    /// Damages a file for good, at a drawn place. Returns the bytes that were hit, or `None` if the
    /// file is missing, or has no byte to hit.
    pub fn damage(&self, path: &Path, damage: FileDamage, prng: &mut Prng) -> Option<Range<u64>> {
        let volume = &mut self.state().volume;
        let ino = volume.find(path)?;
        let len = volume.len(ino);
        if len == 0 && damage != FileDamage::Missing {
            return None;
        }

        // A pending write would undo the damage when it reaches the disk.
        volume.finish_sync(ino, volume.begin_sync());

        let at = prng.between(0..len.max(1));
        let sector_start = at - at % SECTOR_BYTES;
        let sector = sector_start..len.min(sector_start + SECTOR_BYTES);
        match damage {
            FileDamage::FlippedBit => {
                let digit = draw_digit(&volume.get(path), prng);
                let bits = if digit.is_some() { 0..3 } else { 0..8 };
                let at = digit.unwrap_or(at);
                volume.flip_bit(ino, at, prng.between(bits) as u8);
                Some(at..at + 1)
            }
            FileDamage::BadSector => {
                volume.add_bad_sector(ino, sector.clone());
                Some(sector)
            }
            FileDamage::Zeros => {
                volume.zero(ino, sector.clone());
                Some(sector)
            }
            FileDamage::Shortened => {
                volume.shorten(ino, at);
                Some(at..len)
            }
            FileDamage::Missing => {
                let dir = volume.dir(path.parent()?).ok()?;
                volume.remove(path).ok()?;
                volume.finish_sync_dir(dir, volume.begin_sync());
                Some(0..len)
            }
        }
    }

    /// Each read of these bytes fails, until they are overwritten or cut off.
    pub fn add_bad_sector(&self, path: &Path, bytes: Range<u64>) {
        let volume = &mut self.state().volume;
        let ino = volume.find(path).expect("the file exists");
        volume.add_bad_sector(ino, bytes);
    }
}

/// The position of a digit, for most flips in a text file.
fn draw_digit(content: &[u8], prng: &mut Prng) -> Option<u64> {
    let is_text = content.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    if !is_text || !prng.happens(CHANGES_NUMBER) {
        return None;
    }

    let is_digit = |at: &usize| content[*at].is_ascii_digit();
    let ends_line =
        |at: &usize| content[*at..].iter().find(|byte| !byte.is_ascii_digit()) == Some(&b'\n');
    let is_leading = |at: &usize| *at > 0 && content[at - 1] == b' ' && ends_line(at);

    // An entry ends with its offset, whose leading digit changes it most.
    let mut digits: Vec<usize> = (0..content.len()).filter(is_digit).collect();
    if digits.iter().any(is_leading) && prng.happens(CHANGES_NUMBER) {
        digits.retain(is_leading);
    }
    (!digits.is_empty()).then(|| *prng.pick(&digits) as u64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::disk::volume::Volume;

    #[test]
    fn a_bad_sector_stays_until_it_is_overwritten_or_cut_off() {
        let path = Path::new("/file");
        let mut volume = Volume::new(1 << 20);
        volume.put(path, "0123456789");
        let ino = volume.find(path).unwrap();

        volume.add_bad_sector(ino, 2..4);
        volume.add_bad_sector(ino, 8..10);
        assert!(volume.has_bad_sector(ino, 0..3) && !volume.has_bad_sector(ino, 4..8));
        assert_ne!(volume.readable(ino), volume.get(path));

        volume.write(ino, 2, Bytes::from_static(b"ab"), 0);
        assert!(!volume.has_bad_sector(ino, 0..8) && volume.has_bad_sector(ino, 0..10));

        volume.set_len(ino, 8, 0);
        assert!(!volume.has_bad_sector(ino, 0..10));
    }
}
