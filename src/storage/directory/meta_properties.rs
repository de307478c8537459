//! `meta.properties`: the owner of a log directory, as Java properties. Pure.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{DirectoryId, NodeId};
use ottla_config::sources::properties;
use ottla_config::sources::properties::Property;
use ottla_protocol::records;

use crate::log::checkpoint_file::FormatError;

pub const FILE_NAME: &str = "meta.properties";

/// The cluster and node that a directory belongs to, and the id of the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    pub cluster_id: String,
    pub node_id: NodeId,
    /// `None` if an old Kafka wrote the file. The directory gets an id then.
    pub directory_id: Option<DirectoryId>,
    /// What the file said when it was read.
    pub(super) access: Access,
    /// The file had `LOCKED_VERSION` when it was read.
    pub(super) has_old_lock: bool,
    /// The file has `broker.id`, and version 0 while it is unlocked. Kafka's migration from
    /// ZooKeeper leaves it so, and Kafka gets it back so.
    is_from_zookeeper: bool,
    /// Unknown keys are kept.
    others: BTreeMap<String, String>,
}

/// Whether Kafka and earlier releases may use a directory. See `journal/lockout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Unlocked,
    Locked,
}

/// The last line of a locked file. For Java it gives `node.id` a second value, which wins. Brokers
/// compare that with their own id and refuse the directory, while Kafka's tools only parse the
/// file. The backslash hides the line from scripts that search for the key.
const LOCK_LINE: &str = "node\\.id=-1";

/// Kafka's refusal names this file, and suggests to remove all data.
const LOCK_ADVICE: &str = "\
    #Ottla runs here, or has crashed. The next line keeps other programs out, which would miss the\n\
    #records in its journal. Do not remove the line or any data: run `ottla storage replay`.\n";

/// Release 0.4.0 locked a directory by this version, which Kafka's tools refuse, too.
pub const LOCKED_VERSION: &str = "1-run-ottla-storage-replay-first";

/// Begins the first line, a comment with the checksum of the others.
const CHECKSUM: &str = "#crc32c ";
/// The files that get a checksum are much smaller.
const CHECKED_BYTES_MAX: usize = 4096;

const VERSION: &str = "version";
const CLUSTER_ID: &str = "cluster.id";
const NODE_ID: &str = "node.id";
const BROKER_ID: &str = "broker.id";
const DIRECTORY_ID: &str = "directory.id";

impl MetaProperties {
    pub fn new(cluster_id: &str, node_id: NodeId, directory_id: DirectoryId) -> MetaProperties {
        assert!(!directory_id.is_reserved(), "{directory_id} is one of Kafka's own ids");
        MetaProperties {
            cluster_id: cluster_id.to_owned(),
            node_id,
            directory_id: Some(directory_id),
            access: Access::Unlocked,
            has_old_lock: false,
            is_from_zookeeper: false,
            others: BTreeMap::new(),
        }
    }

    pub fn parse(text: &str) -> Result<MetaProperties, FormatError> {
        let mut found = parse(text)?;
        let has_lock_line = text.lines().any(is_lock_line);
        let end = text.lines().count();
        let has_node_id = found.contains_key(NODE_ID);
        let has_broker_id = found.contains_key(BROKER_ID);
        let mut take = |key: &str| found.remove(key);
        let missing = |key: &str| FormatError::at(end, format!("the file ends without {key}"));
        let (line, version) = take(VERSION).ok_or_else(|| missing(VERSION))?;
        let has_old_lock = version == LOCKED_VERSION;
        let access = if has_lock_line || has_old_lock { Access::Locked } else { Access::Unlocked };
        let is_from_zookeeper = match version.as_str() {
            "0" if has_broker_id => true,
            "1" | LOCKED_VERSION => access == Access::Locked && has_broker_id && !has_node_id,
            "0" => {
                let problem = "version=0 is from a Kafka with ZooKeeper, and needs broker.id";
                return Err(FormatError::at(line, problem));
            }
            _ => return Err(FormatError::at(line, format!("{VERSION}={version}, 1 expected"))),
        };
        if is_from_zookeeper {
            // Version 0 gives this key no meaning, and a locked file with it would be of version 1.
            take(NODE_ID);
        }

        let (line, cluster_id) = take(CLUSTER_ID).ok_or_else(|| missing(CLUSTER_ID))?;
        if cluster_id.is_empty() {
            return Err(FormatError::at(line, format!("{CLUSTER_ID} is empty")));
        }
        let id_key = if is_from_zookeeper { BROKER_ID } else { NODE_ID };
        let (line, node_id) = take(id_key).ok_or_else(|| missing(id_key))?;
        let node_id = match node_id.parse() {
            Ok(id @ 0..) => NodeId(id),
            _ => return Err(FormatError::at(line, format!("{id_key}={node_id} is no node"))),
        };
        let directory_id = match take(DIRECTORY_ID) {
            None => None,
            Some((line, text)) => Some(directory_id(line, &text)?),
        };
        let others = found.into_iter().map(|(key, (_, value))| (key, value)).cold_collect();
        if is_corrupt(text) {
            let problem = "the checksum does not match. Correct the file, and remove this line";
            return Err(FormatError::at(1, problem));
        }
        Ok(MetaProperties {
            cluster_id,
            node_id,
            directory_id,
            access,
            has_old_lock,
            is_from_zookeeper,
            others,
        })
    }

    /// Whether Ottla runs in the directory, or has crashed there.
    pub fn is_locked(&self) -> bool {
        self.access == Access::Locked
    }

    /// Whether the directory may belong to a broker that still uses ZooKeeper. Only a metadata log
    /// shows that it was migrated.
    pub fn needs_metadata_log(&self) -> bool {
        self.is_from_zookeeper && !self.is_locked()
    }

    /// The text that every program accepts.
    pub fn render(&self) -> String {
        self.render_for(Access::Unlocked)
    }

    pub(super) fn render_for(&self, access: Access) -> String {
        // With version 0, Kafka would not read the lock.
        let version = if self.is_from_zookeeper && access == Access::Unlocked { "0" } else { "1" };
        let id_key = if self.is_from_zookeeper { BROKER_ID } else { NODE_ID };

        let mut all = self.others.clone();
        all.insert(VERSION.to_owned(), version.to_owned());
        all.insert(CLUSTER_ID.to_owned(), self.cluster_id.clone());
        all.insert(id_key.to_owned(), self.node_id.0.to_string());
        if let Some(id) = self.directory_id {
            all.insert(DIRECTORY_ID.to_owned(), id.to_string());
        }

        let mut lines: String =
            all.iter().map(|(key, value)| format!("{}={}\n", escape(key), escape(value))).collect();
        if access == Access::Locked {
            lines += &format!("{LOCK_ADVICE}{LOCK_LINE}\n");
        }
        format!("{CHECKSUM}{:08x}\n{lines}", records::crc(0, lines.as_bytes()))
    }
}

/// Operators and their scripts edit this file. So a wrong checksum counts only if zeros or one
/// flipped bit explain it.
fn is_corrupt(text: &str) -> bool {
    let Some((stated, lines)) = text.strip_prefix(CHECKSUM).and_then(|rest| rest.split_once('\n'))
    else {
        return false;
    };
    let stated = u32::from_str_radix(stated, 16).ok();

    let explains = |bit: usize| {
        let mut bytes = lines.as_bytes().to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        Some(records::crc(0, &bytes)) == stated
    };
    lines.contains('\0') || (lines.len() <= CHECKED_BYTES_MAX && (0..8 * lines.len()).any(explains))
}

fn directory_id(line: usize, text: &str) -> Result<DirectoryId, FormatError> {
    match DirectoryId::parse(text) {
        None => Err(FormatError::at(line, format!("{DIRECTORY_ID}={text} is no id"))),
        Some(id) if id.is_reserved() => {
            let problem = format!("{DIRECTORY_ID}={text} is one of the ids Kafka keeps for itself");
            Err(FormatError::at(line, problem))
        }
        Some(id) => Ok(id),
    }
}

fn is_lock_line(line: &str) -> bool {
    line.trim_ascii() == LOCK_LINE
}

/// Keys with their lines and values, without the lock. Later lines win over earlier ones.
fn parse(text: &str) -> Result<BTreeMap<String, (usize, String)>, FormatError> {
    let lines = text.lines().map(|line| if is_lock_line(line) { "" } else { line });
    let found = properties::parse(&Vec::from_iter(lines).join("\n"))
        .map_err(|error| FormatError::at(error.line as usize, "a \\u without four hex digits"))?;

    let entry = |Property { key, value, line }| (key, (line as usize, value));
    Ok(found.into_iter().map(entry).cold_collect())
}

fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\\' | '=' | ':' | '#' | '!' | ' ' => escaped.extend(['\\', c]),
            ' '..='~' => escaped.push(c),
            _ => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    escaped.push_str(&format!("\\u{unit:04X}"));
                }
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    const GOLDEN: &str = "#\n#Sat Nov 21 11:03:41 UTC 2026\nnode.id=1\n\
        directory.id=dNSyhqcwRnafEM9FIKcE8A\nversion=1\ncluster.id=6OXLvydkRc6lRYjZ6lskFQ\n";

    #[test]
    fn kafkas_own_file_is_understood() {
        let read = MetaProperties::parse(GOLDEN).unwrap();
        let id = DirectoryId::parse("dNSyhqcwRnafEM9FIKcE8A").unwrap();
        assert_eq!(read, MetaProperties::new("6OXLvydkRc6lRYjZ6lskFQ", NodeId(1), id));
        assert_eq!(MetaProperties::parse(&read.render()), Ok(read));
    }

    #[test]
    fn a_file_from_zookeeper_gets_its_version_back_after_a_lock() {
        let text = GOLDEN.replace("version=1", "version=0").replace("node.id=1", "broker.id=7");
        let read = MetaProperties::parse(&text).unwrap();
        assert_eq!(read.node_id, NodeId(7));

        let locked = MetaProperties::parse(&read.render_for(Access::Locked)).unwrap();
        assert!(locked.is_locked());
        assert_eq!(parse(&locked.render()).unwrap().len(), 4);
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            assert!(locked.render().contains(&format!("\n{line}\n")), "{line}");
        }
    }

    #[test]
    fn a_lock_keeps_the_version_and_ends_the_file_with_an_id_that_no_broker_has() {
        let unlocked = MetaProperties::parse(GOLDEN).unwrap();
        let text = unlocked.render_for(Access::Locked);
        assert!(text.contains("\nversion=1\n") && text.ends_with("\nnode\\.id=-1\n"), "{text}");
        assert_eq!(text.matches("node.id").count(), 1, "scripts find only the real id");

        let of_0_4_0 = GOLDEN.replace("version=1", &format!("version={LOCKED_VERSION}"));
        for text in [text.clone(), text.replace('\n', "\r\n"), of_0_4_0] {
            let locked = MetaProperties::parse(&text).unwrap();
            assert!(locked.is_locked());
            assert_eq!(locked.render(), unlocked.render());
        }
    }

    #[test]
    fn a_flipped_bit_is_refused_and_an_edit_is_not() {
        let unlocked = MetaProperties::parse(GOLDEN).unwrap();
        for access in [Access::Unlocked, Access::Locked] {
            let text = unlocked.render_for(access);
            for bit in 0..8 * text.len() {
                let mut bytes = text.clone().into_bytes();
                bytes[bit / 8] ^= 1 << (bit % 8);
                if let Ok(Ok(read)) = str::from_utf8(&bytes).map(MetaProperties::parse) {
                    let known = MetaProperties { others: BTreeMap::new(), ..read };
                    assert_eq!(known, MetaProperties { access, ..unlocked.clone() }, "bit {bit}");
                }
            }
        }

        let text = unlocked.render();
        let edited = MetaProperties::parse(&text.replace("node.id=1", "node.id=12")).unwrap();
        assert_eq!(edited.node_id, NodeId(12));
    }

    #[test]
    fn java_spellings_are_understood() {
        let text =
            "! a comment\n\n  node.id : 7\\\n  1\nversion 1\ncluster\\.id=a\\=b\\u0041\nx=y\n";
        let read = MetaProperties::parse(text).unwrap();
        assert_eq!((read.node_id, &read.cluster_id[..]), (NodeId(71), "a=bA"));
        assert_eq!(read.directory_id, None);
        assert_eq!(MetaProperties::parse(&read.render()), Ok(read.clone()));
        assert!(read.render().contains("x=y\n"), "a key that we don't know is kept");
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        for (from, to, expected) in [
            ("version=1", "version=0", "line 5: version=0 is from a Kafka with ZooKeeper"),
            ("version=1", "version=2", "line 5: version=2, 1 expected"),
            ("version=1\n", "", "line 5: the file ends without version"),
            ("node.id=1\n", "", "line 5: the file ends without node.id"),
            ("node.id=1", "node.id=-1", "line 3: node.id=-1 is no node"),
            ("node.id=1", "node.id=one", "line 3: node.id=one is no node"),
            ("6OXLvydkRc6lRYjZ6lskFQ", "", "line 6: cluster.id is empty"),
            ("dNSyhqcwRnafEM9FIKcE8A", "short", "line 4: directory.id=short is no id"),
            (
                "dNSyhqcwRnafEM9FIKcE8A",
                "AAAAAAAAAAAAAAAAAAAAYw",
                "line 4: directory.id=AAAAAAAAAAAAAAAAAAAAYw is one of the ids Kafka keeps",
            ),
            ("node.id=1", "node.id=\\u12", "line 3: a \\u without four hex digits"),
        ] {
            let error = MetaProperties::parse(&GOLDEN.replace(from, to)).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back(cluster_id in "\\PC{1,20}", node_id in 0..i32::MAX) {
            // Characters outside the first plane are written as two halves.
            let plain = cluster_id.chars().all(|c| u32::from(c) < 0x10000);
            let id = DirectoryId([7; 16]);
            let written = MetaProperties::new(&cluster_id, NodeId(node_id), id);
            if plain {
                prop_assert_eq!(MetaProperties::parse(&written.render()), Ok(written));
            }
        }

        #[test]
        fn any_text_is_taken_or_refused(text in any::<String>()) {
            let _ = MetaProperties::parse(&text);
        }
    }
}
