//! Tests that all disks must pass: the real one, the one in memory, and the simulated one.
//!
//! `check` takes the promises of `env/disk.rs` for a disk without faults, `check_power_loss` those
//! about what is durable. Both want an empty directory.

use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;

use bytes::BytesMut;
use ottla_base::env::disk::{Disk, File, Open};

pub async fn check<D: Disk>(disk: &D, root: &Path) {
    let directory = |name: &str| {
        let path = root.join(name);
        disk.create_dir_all(&path).unwrap();
        path
    };
    files_are_opened_as_requested(disk, &directory("open")).await;
    writes_are_visible_at_once(disk, &directory("write")).await;
    reads_are_short_only_at_the_end(disk, &directory("read")).await;
    cold_reads_find_every_byte(disk, &directory("cold")).await;
    each_kind_of_sync_succeeds(disk, &directory("sync")).await;
    names_change(disk, &directory("names")).await;
    open_files_outlive_their_names(disk, &directory("handles")).await;
    directories_are_listed_in_order(disk, &directory("list")).await;
    one_owner_holds_a_lock(disk, &directory("lock"));
    space_and_age_are_known(disk, &directory("space"));
}

async fn files_are_opened_as_requested<D: Disk>(disk: &D, dir: &Path) {
    let path = dir.join("log");
    assert_eq!(kind(disk.open(&path, Open::Existing)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.open(&path, Open::OrCreate)), None);
    assert_eq!(kind(disk.open(&path, Open::New)), Some(ErrorKind::AlreadyExists));
    write(&disk.open(&path, Open::Existing).unwrap(), 0, "kept");
    assert_eq!(text(&disk.open(&path, Open::OrCreate).unwrap()).await, "kept");
    let nowhere = dir.join("missing/log");
    assert_eq!(kind(disk.open(&nowhere, Open::OrCreate)), Some(ErrorKind::NotFound));
}

async fn writes_are_visible_at_once<D: Disk>(disk: &D, dir: &Path) {
    let path = dir.join("log");
    let file = disk.open(&path, Open::New).unwrap();
    assert!(file.is_empty().unwrap());
    let numbers: Vec<String> = (0..3000).map(|n| format!("{n},")).collect();
    let mut parts: Vec<IoSlice<'_>> =
        numbers.iter().map(|text| IoSlice::new(text.as_bytes())).collect();
    parts.insert(0, IoSlice::new(b""));
    parts.insert(1024, IoSlice::new(b""));
    file.write_at(5, &parts).unwrap();
    let all = numbers.concat();
    let len = 5 + all.len() as u64;
    assert_eq!((file.len().unwrap(), disk.len(&path).unwrap()), (len, len));
    assert_eq!(file.read_at(5, 1 << 20).await.unwrap(), all);
    assert_eq!(file.read_at(0, 5).await.unwrap(), [0; 5].as_slice(), "a hole reads as zeroes");
    assert_eq!(disk.read(&path, 9).await.unwrap()[5..], *b"0,1,");
    file.write_at(0, &[]).unwrap();
    assert_eq!(file.len().unwrap(), len);
}

async fn reads_are_short_only_at_the_end<D: Disk>(disk: &D, dir: &Path) {
    let file = disk.open(&dir.join("log"), Open::New).unwrap();
    write(&file, 0, "0123456789");
    assert_eq!(file.read_at(2, 3).await.unwrap(), "234");
    assert_eq!(file.read_at(8, 100).await.unwrap(), "89");
    assert_eq!(file.read_at(10, 5).await.unwrap(), "");
    assert_eq!(file.read_at(1 << 40, 5).await.unwrap(), "");
    let mut bytes = BytesMut::from("before ");
    // `None`: it would wait for the device. Fewer bytes than asked for may be in memory.
    if let Some(count) = file.try_read_at(3, 4, &mut bytes).unwrap() {
        assert!((1..=4).contains(&count), "{count}");
        assert_eq!(bytes, format!("before {}", &"3456"[..count as usize]));
    }
    if let Some(count) = file.try_read_at(10, 4, &mut bytes).unwrap() {
        assert_eq!(count, 0, "the file ends here");
    }
    file.set_len(4).unwrap();
    assert_eq!(text(&file).await, "0123");
    file.set_len(6).unwrap();
    assert_eq!(text(&file).await, "0123\0\0", "what was cut off does not come back");
    let reserved = disk.open(&dir.join("reserved"), Open::New).unwrap();
    reserved.allocate(5000).unwrap();
    assert_eq!(reserved.read_at(0, 1 << 20).await.unwrap(), [0; 5000].as_slice());
}

/// Reads a file in order, as a start does after a power cut. The kernel then reads ahead, and some
/// kernels answer a read from the cache with 0 at the page where they would go on.
async fn cold_reads_find_every_byte<D: Disk>(disk: &D, dir: &Path) {
    let path = dir.join("log");
    let lines: String = (0..150_000).map(|line| format!("{line}\n")).collect();
    let lines = lines.as_bytes();
    let file = disk.open(&path, Open::New).unwrap();
    file.write_at(0, &[IoSlice::new(lines)]).unwrap();
    file.sync().await.unwrap();

    for step in [4096, 10_007, 200_000] {
        file.drop_cache().unwrap();
        for (index, expected) in lines.chunks(step).enumerate() {
            let at = (index * step) as u64;
            let mut cached = BytesMut::new();
            let count = file.try_read_at(at, step as u32, &mut cached).unwrap();
            assert_ne!(count, Some(0), "the file does not end at {at}");
            assert!(expected.starts_with(&cached), "the cache has other bytes at {at}");

            let read = file.read_at(at, step as u32).await.unwrap();
            assert!(read == expected, "{} of {} bytes at {at}", read.len(), expected.len());
        }
    }

    file.drop_cache().unwrap();
    assert!(disk.read(&path, u32::MAX).await.unwrap() == lines);
}

async fn each_kind_of_sync_succeeds<D: Disk>(disk: &D, dir: &Path) {
    let file = disk.open(&dir.join("log"), Open::New).unwrap();
    let third = "a line of thirty-two characters\n".repeat(4 << 10);
    let len = third.len() as u64;

    write(&file, 0, &third);
    file.sync_ahead_of_bulk().await.unwrap();

    write(&file, len, &third);
    file.write_back().await;
    write(&file, 2 * len, &third);
    file.sync_prefix(2 * len).await.unwrap();

    file.write_out().await;
    disk.sync_all(dir).await.unwrap();
    file.drop_cache().unwrap();
    assert!(text(&file).await == third.repeat(3));
}

async fn names_change<D: Disk>(disk: &D, dir: &Path) {
    let at = |name: &str| dir.join(name);
    disk.create_dir_all(&at("a/b")).unwrap();
    disk.create_dir_all(&at("a/b")).unwrap();
    for name in ["a/b/log", "a/old", "a/new"] {
        write(&disk.open(&at(name), Open::New).unwrap(), 0, name);
    }
    disk.rename(&at("a/new"), &at("a/old")).unwrap();
    assert!(!disk.exists(&at("a/new")).unwrap());
    assert_eq!(disk.read(&at("a/old"), 100).await.unwrap(), "a/new", "the target is replaced");
    disk.rename(&at("a"), &at("c")).unwrap();
    assert_eq!(disk.read(&at("c/b/log"), 100).await.unwrap(), "a/b/log");
    assert!(!disk.exists(&at("a/b/log")).unwrap());
    disk.remove(&at("c/old")).unwrap();
    disk.remove_large(&at("c/b/log")).await.unwrap();
    for missing in [at("c/old"), at("c/b/log")] {
        assert!(!disk.exists(&missing).unwrap());
        assert_eq!(kind(disk.remove(&missing)), Some(ErrorKind::NotFound));
        assert_eq!(kind(disk.remove_large(&missing).await), Some(ErrorKind::NotFound));
        assert_eq!(kind(disk.rename(&missing, &at("d"))), Some(ErrorKind::NotFound));
        assert_eq!(kind(disk.len(&missing)), Some(ErrorKind::NotFound));
        assert_eq!(kind(disk.read(&missing, 1).await), Some(ErrorKind::NotFound));
        assert_eq!(kind(disk.modified_ms(&missing)), Some(ErrorKind::NotFound));
    }
    disk.remove_dir_all(&at("c")).unwrap();
    assert!(!disk.exists(&at("c/b")).unwrap() && !disk.exists(&at("c")).unwrap());
}

async fn open_files_outlive_their_names<D: Disk>(disk: &D, dir: &Path) {
    let at = |name: &str| dir.join(name);
    disk.create_dir_all(&at("inside")).unwrap();
    let names = ["renamed", "removed", "replaced", "large", "inside/its directory"];
    let files = names.map(|name| {
        let file = disk.open(&at(name), Open::New).unwrap();
        write(&file, 0, name);
        file
    });
    write(&disk.open(&at("new"), Open::New).unwrap(), 0, "new");
    disk.rename(&at("renamed"), &at("elsewhere")).unwrap();
    disk.remove(&at("removed")).unwrap();
    disk.rename(&at("new"), &at("replaced")).unwrap();
    disk.remove_large(&at("large")).await.unwrap();
    disk.remove_dir_all(&at("inside")).unwrap();
    for (name, file) in names.iter().zip(&files) {
        assert_eq!(text(file).await, *name);
        write(file, 0, "WRITTEN");
        file.sync().await.unwrap();
        assert!(text(file).await.starts_with("WRITTEN"), "{name}");
    }
    assert_eq!(disk.read(&at("elsewhere"), 7).await.unwrap(), "WRITTEN");
    assert_eq!(disk.read(&at("replaced"), 7).await.unwrap(), "new");
}

async fn directories_are_listed_in_order<D: Disk>(disk: &D, dir: &Path) {
    for name in ["b", "a", "c"] {
        disk.open(&dir.join(name), Open::New).unwrap();
    }
    disk.create_dir_all(&dir.join("aa/deep")).unwrap();
    let found = disk.list(dir).unwrap();
    let found: Vec<_> = found.iter().map(|entry| (&entry.name[..], entry.is_dir)).collect();
    assert_eq!(found, [("a", false), ("aa", true), ("b", false), ("c", false)]);
    assert_eq!(kind(disk.list(&dir.join("none"))), Some(ErrorKind::NotFound));
    disk.sync_dir(dir).await.unwrap();
}

fn one_owner_holds_a_lock<D: Disk>(disk: &D, dir: &Path) {
    let path = dir.join(".lock");
    let lock = disk.lock(&path).unwrap();
    assert_eq!(kind(disk.lock(&path)), Some(ErrorKind::WouldBlock));
    assert_eq!(kind(disk.lock(&dir.join(".other"))), None);
    drop(lock);
    assert_eq!(kind(disk.lock(&path)), None);
}

fn space_and_age_are_known<D: Disk>(disk: &D, dir: &Path) {
    // A simulated kernel may refuse some of these calls.
    let space = (0..20).find_map(|_| disk.space(dir).ok()).unwrap();
    assert!(space.usable_bytes > 0 && space.usable_bytes <= space.total_bytes, "{space:?}");
    assert!(space.usable_files > 0);
    disk.open(&dir.join("log"), Open::New).unwrap();
    assert!(disk.modified_ms(&dir.join("log")).unwrap() >= 0);
}

/// `lose_power` gives the disk as it is when power comes back and nothing is left that was not
/// synced.
pub async fn check_power_loss<D: Disk>(disk: D, root: &Path, lose_power: impl Fn(&D) -> D) {
    let at = |name: &str| root.join(name);
    let written = |disk: &D, name: &str| {
        let file = disk.open(&at(name), Open::OrCreate).unwrap();
        write(&file, 0, name);
        file
    };
    disk.create_dir_all(root).unwrap();
    disk.sync_all(root).await.unwrap();

    written(&disk, "synced").sync().await.unwrap();
    let disk = lose_power(&disk);
    assert!(!disk.exists(&at("synced")).unwrap(), "a sync of a file does not keep its name");

    written(&disk, "named");
    disk.sync_dir(root).await.unwrap();
    let disk = lose_power(&disk);
    assert_eq!(disk.len(&at("named")).unwrap(), 0, "a sync of a directory does not keep data");

    let file = written(&disk, "both");
    file.sync().await.unwrap();
    disk.sync_dir(root).await.unwrap();
    write(&file, 4, " and more");
    let disk = lose_power(&disk);
    assert_eq!(disk.read(&at("both"), 100).await.unwrap(), "both");

    disk.create_dir_all(&at("a/b")).unwrap();
    written(&disk, "a/b/log");
    disk.sync_all(root).await.unwrap();
    disk.rename(&at("both"), &at("renamed")).unwrap();
    disk.remove(&at("a/b/log")).unwrap();
    let disk = lose_power(&disk);
    assert_eq!(disk.read(&at("a/b/log"), 100).await.unwrap(), "a/b/log", "it covers everything");
    assert!(disk.exists(&at("both")).unwrap() && !disk.exists(&at("renamed")).unwrap());

    disk.rename(&at("both"), &at("renamed")).unwrap();
    disk.sync_dir(root).await.unwrap();
    let disk = lose_power(&disk);
    assert!(!disk.exists(&at("both")).unwrap());
    assert_eq!(disk.read(&at("renamed"), 100).await.unwrap(), "both");
}

fn kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

fn write(file: &impl File, at: u64, text: &str) {
    file.write_at(at, &[IoSlice::new(text.as_bytes())]).unwrap();
}

async fn text(file: &impl File) -> String {
    String::from_utf8(file.read_at(0, 1 << 20).await.unwrap().to_vec()).unwrap()
}
