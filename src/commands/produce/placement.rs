//! Chooses the partition of each record of `ottla produce`. Pure.

use ottla_client::Topic;
use ottla_client::partitioner::partition_of;

use super::parse::Parsed;
use crate::escape::quoted;
use crate::failure::Failure;
use crate::refusal::NOT_FOUND;

/// What the flags say about partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// By the hash of the key, which must agree with the partition that the record names. A dump
    /// tells neither how its producers hash nor how many partitions its topic had.
    Agreed,
    /// By the hash of the key.
    Hashed,
    /// By the partition that the record names.
    Kept,
    Fixed(u32),
}

pub struct Placement {
    rule: Rule,
    count: u32,
    /// The partitions for records without a key: those with a leader, if there are any.
    available: Vec<u32>,
    turn: usize,
}

impl Placement {
    pub fn new(rule: Rule, topic: &Topic, random: u64) -> Placement {
        let count = topic.leaders.len().max(1) as u32;
        let has_leader = |&index: &u32| matches!(topic.leaders.get(index as usize), Some(Some(_)));
        let mut available: Vec<u32> = (0..count).filter(has_leader).collect();
        if available.is_empty() {
            available.extend(0..count);
        }

        let turn = (random % u64::from(count)) as usize;
        Placement { rule, count, available, turn }
    }

    /// Gives the next records without a key to another partition.
    pub fn next_turn(&mut self) {
        self.turn += 1;
    }

    pub fn of(&self, Parsed { record, partition, .. }: &Parsed) -> Result<u32, Failure> {
        let count = self.count;
        match (self.rule, *partition, &record.key) {
            (Rule::Fixed(fixed), ..) => Ok(fixed),
            (Rule::Kept, None, _) => {
                Err(Failure::Usage("--keep-partitions needs the field `partition`".to_owned()))
            }
            (Rule::Kept, Some(named), _) if named >= count => {
                let line = format!(
                    "the topic has no partition {named}: its last is {}. Give it as many \
                     partitions as the original has, with `ottla topic alter`",
                    count - 1
                );
                Err(Failure::Request { code: NOT_FOUND, line })
            }
            (Rule::Kept, Some(named), _) => Ok(named),
            // A single partition cannot split a key.
            (Rule::Agreed, Some(named), Some(key)) if count > 1 => self.agreed(key, named),
            (_, _, Some(key)) => Ok(partition_of(key, count)),
            // The records of one partition stay together, and so keep their order.
            (_, Some(named), None) => Ok(named % count),
            (_, None, None) => Ok(self.available[self.turn % self.available.len()]),
        }
    }

    fn agreed(&self, key: &[u8], named: u32) -> Result<u32, Failure> {
        let hashed = partition_of(key, self.count);
        if hashed == named {
            return Ok(named);
        }

        Err(Failure::Usage(format!(
            "the key {} comes from partition {named}, but Java's hash puts it into partition \
             {hashed} of {}, so its old and new records could end up apart. Add --keep-partitions \
             if the topic has as many partitions as the original, or --rehash if its producers \
             hash as Java does",
            quoted(key),
            self.count
        )))
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::NewRecord;

    use super::*;

    fn place(rule: Rule, count: u32, partition: Option<u32>) -> Option<u32> {
        let record = NewRecord { key: Some("tea".into()), ..NewRecord::default() };
        let placement = Placement { rule, count, available: vec![0], turn: 0 };
        placement.of(&Parsed { record, partition, has_own_timestamp: false }).ok()
    }

    #[test]
    fn a_key_whose_hash_contradicts_its_partition_needs_a_flag() {
        let hashed = partition_of(b"tea", 6);
        let other = (hashed + 1) % 6;

        assert_eq!(place(Rule::Agreed, 6, Some(hashed)), Some(hashed));
        assert_eq!(place(Rule::Agreed, 6, None), Some(hashed));
        assert_eq!(place(Rule::Agreed, 6, Some(other)), None);
        assert_eq!(place(Rule::Agreed, 6, Some(hashed + 6)), None);
        assert_eq!(place(Rule::Agreed, 1, Some(5)), Some(0));
        assert_eq!(place(Rule::Kept, 6, Some(other)), Some(other));
        assert_eq!(place(Rule::Hashed, 6, Some(other)), Some(hashed));
    }
}
