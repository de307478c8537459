//! `partition.metadata`: the id of the topic that a log belongs to. Pure: text in, id out.
//!
//! Kafka's two lines, `version: 0` and `topic_id: <id>`, and a third that Kafka ignores: `crc32c: <8
//! hexadecimal digits>` over the two. Without it a damaged id would look like that of another topic, and
//! the log would be treated as stray.

use ottla_base::types::TopicId;
use ottla_protocol::records;

pub const PARTITION_METADATA_FILE: &str = "partition.metadata";

pub fn render(topic_id: TopicId) -> String {
    let lines = format!("version: 0\ntopic_id: {topic_id}\n");
    let crc = records::crc(0, lines.as_bytes());
    format!("{lines}crc32c: {crc:08x}\n")
}

/// The topic id; `None` when the file is incomplete or damaged. A file without a checksum, as Kafka writes
/// it, is valid.
pub fn parse(text: &str) -> Option<TopicId> {
    let mut lines = text.lines();
    if lines.next()? != "version: 0" {
        return None;
    }
    let id = TopicId::parse(lines.next()?.strip_prefix("topic_id: ")?.trim_end())?;
    let is_whole = lines.next().is_none() || text == render(id);
    (is_whole && id != TopicId::ZERO).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KAFKAS: &str = "version: 0\ntopic_id: trHwlLgvTSCnT8KPGIEJ9Q";

    #[test]
    fn kafkas_file_is_believed_and_ours_begins_like_it() {
        let id = parse(KAFKAS).unwrap();
        let ours = render(id);
        assert!(ours.starts_with(KAFKAS), "{ours}");
        assert_eq!(parse(&ours), Some(id));
        assert_eq!(ours.lines().count(), 3);
    }

    #[test]
    fn what_is_torn_or_rotten_says_nothing() {
        let ours = render(parse(KAFKAS).unwrap());
        for at in 0..ours.len() - 1 {
            let mut bytes = ours.clone().into_bytes();
            bytes[at] ^= 1;
            let text = String::from_utf8(bytes).unwrap();
            assert_eq!(parse(&text), None, "{text}");
        }
        for torn in ["", "version: 1\n", "version: 0\n", "version: 0\ntopic_id: x"] {
            assert_eq!(parse(torn), None, "{torn}");
        }
        assert_eq!(parse("version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAA"), None);
    }
}
