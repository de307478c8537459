//! `ottla group delete-offsets`.

use clap::Args;
use ottla_admin::cluster::Partition;
use ottla_admin::groups::{Kind, description, progress};
use ottla_admin::words::plural;
use ottla_base::types::cold::ColdCollect;
use serde::Serialize;

use crate::failure::Failure;
use crate::partitions::{self, Selection, selection};
use crate::refusal::{CONFLICT, NOT_FOUND, OrFail, Tally};
use crate::session::{Caution, Session};

#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// The group
    #[arg(value_name = "GROUP")]
    group: String,
    /// A topic that no member subscribes to, or some of its partitions; may be repeated
    #[arg(short, long = "topic", required = true, value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    #[command(flatten)]
    caution: Caution,
}

#[derive(Serialize)]
struct Deleted<'a> {
    topic: &'a str,
    partition: i32,
    committed: Option<i64>,
}

impl Arguments {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let name = &self.group;
        let what = format!("offsets of group '{name}' not deleted");
        let group = description::describe(&session.admin, name).await.or_fail(&what)?;
        if group.kind == Kind::Share {
            let line = format!("{what}: a share group commits none. See `ottla group seek`");
            return Err(Failure::Request { code: CONFLICT, line });
        }

        let commits = progress::of_group(&session.admin, &group).await.or_fail(&what)?;
        let mut selected = partitions::selected(&session.admin, &self.topics, &what).await?;
        selected.retain(|partition| commits.contains_key(&partition.id()));
        if selected.is_empty() {
            let line = format!("{what}: it has none there. `ottla group lag` shows its offsets");
            return Err(Failure::Request { code: NOT_FOUND, line });
        }

        let mut tally = Tally::default();
        let question = format!("Delete {} of group {name}?", plural(selected.len(), "offset"));
        if self.caution.proceeds(&session, &question)? {
            let ids = selected.iter().map(Partition::id).cold_collect();
            let mut refused = progress::delete(&session.admin, name, &ids).await.or_fail(&what)?;
            for partition in std::mem::take(&mut selected) {
                let what = format!("the offset of {} is not deleted", partition.name());
                let deleted = refused.remove(&partition.id()).map_or(Ok(()), Err);
                tally.add(deleted.or_fail(&what).map(|()| selected.push(partition)));
            }
        }

        let rows = selected.iter().map(|partition| Deleted {
            topic: &partition.topic,
            partition: partition.index,
            committed: commits[&partition.id()].offset,
        });
        session.output.rows(&["topic", "partition", "committed"], &Vec::from_iter(rows))?;
        tally.finish()
    }
}
