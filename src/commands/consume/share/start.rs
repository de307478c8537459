//! Puts a share group at the start of the partitions in which it has no position yet. The broker
//! would put it at their ends, and so skip the jobs that wait.

use std::collections::BTreeMap;

use ottla_admin::Admin;
use ottla_admin::options::{self, Resource, Setting, Source};
use ottla_base::text::shell;
use ottla_client::fetch::EARLIEST;
use ottla_client::group::share_offsets::describe_request;
use ottla_client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::consume::gaps::Gaps;
use crate::failure::Failure;
use crate::refusal::{CONFLICT, NOT_ALLOWED, OrFail, failed};

const RESET_OPTION: &str = "share.auto.offset.reset";

/// The start offset of each partition in which the group has one. It is `None` if the partition has
/// no leader.
type Positions = BTreeMap<u32, Option<i64>>;

/// One topic of a share group, before the command joins the group.
pub(super) struct Beginning<'a> {
    pub client: &'a mut Client<TokioEnv>,
    pub admin: &'a Admin,
    pub group: &'a str,
    pub topic: &'a Topic,
}

impl Beginning<'_> {
    /// `gaps` gets the records that were deleted before the group had finished them.
    pub async fn prepare(mut self, gaps: &mut Gaps) -> Result<(), Failure> {
        let positions = self.positions().await?;
        if !positions.is_empty() {
            let log_starts = self.client.list_known_offsets(self.topic, EARLIEST).await;
            for (partition, log_start) in log_starts {
                if let Some(&Some(start)) = positions.get(&partition) {
                    gaps.add_deleted(&self.topic.name, partition, start..log_start.0);
                }
            }
        }

        let unplaced = self.unplaced(&positions);
        if unplaced.is_empty() {
            return Ok(());
        }
        let Some(refusal) = self.place(&unplaced).await? else { return Ok(()) };

        // Another worker may have placed the group meanwhile, and an empty partition has nothing
        // to skip.
        let positions = self.positions().await?;
        let unplaced = self.unplaced(&positions);
        let starts = self.resolve(&unplaced, Position::Start).await?;
        let ends = self.resolve(&unplaced, Position::End).await?;
        if starts == ends { Ok(()) } else { Err(refusal) }
    }

    /// Returns why the group may still begin at the end without anybody having chosen that.
    async fn place(&mut self, partitions: &[u32]) -> Result<Option<Failure>, Failure> {
        let what = self.what();
        let danger = format!("{what}: the group has no position there, and may skip waiting jobs");
        let resource = Resource::Group(self.group.to_owned());

        let settings = match options::describe(self.admin, &resource, Some(&[RESET_OPTION])).await {
            Err(error) if error.is(ErrorCode::GroupAuthorizationFailed) => {
                let line = format!(
                    "{danger}. Its option {RESET_OPTION} cannot be read without DescribeConfigs on \
                     the group. Allow that, or first run `ottla group seek {} --share {} --to start`",
                    shell::word(self.group),
                    shell::flag("--topic", &self.topic.name)
                );
                return Ok(Some(Failure::Request { code: NOT_ALLOWED, line }));
            }
            described => described.or_fail(&what)?,
        };
        let is_own =
            |option: &Setting| option.name == RESET_OPTION && option.source == Source::Group;
        if settings.iter().any(is_own) {
            return Ok(None);
        }

        let starts = [(self.topic.clone(), self.resolve(partitions, Position::Start).await?)];
        let group = self.group;
        let reset =
            self.client.retry(async |client| client.reset_share_offsets(group, &starts).await);
        match reset.await {
            Err(CallError::ErrorResponse { code: ErrorCode::NonEmptyGroup }) => {
                let line = format!(
                    "{danger}. It has members, so it cannot be put at the start. Choose with \
                     `ottla config set {} {RESET_OPTION}=earliest`, or with `latest`",
                    shell::flag("--group", group)
                );
                Ok(Some(Failure::Request { code: CONFLICT, line }))
            }
            reset => reset.map(|()| None).map_err(failed(&what)),
        }
    }

    fn unplaced(&self, positions: &Positions) -> Vec<u32> {
        let all = 0..self.topic.leaders.len() as u32;
        all.filter(|partition| !positions.contains_key(partition)).collect()
    }

    async fn positions(&mut self) -> Result<Positions, Failure> {
        let group = self.group;
        let name = &self.topic.name;
        let read =
            self.client.retry(async |client| read_positions(client, group, name).await).await;
        read.map_err(failed(&self.what()))
    }

    async fn resolve(
        &mut self,
        partitions: &[u32],
        position: Position,
    ) -> Result<PartitionOffsets, Failure> {
        let name = &self.topic.name;
        let resolved = self.client.retry(async |client| {
            let topic = client.topic(name).await?;
            client
                .resolve_with(&topic, Some(partitions), position, Isolation::ReadUncommitted)
                .await
        });
        resolved.await.map_err(failed(&self.what()))
    }

    fn what(&self) -> String {
        format!("no records of topic '{}' in share group '{}'", self.topic.name, self.group)
    }
}

/// A position that cannot be read is an error. If it passed for a missing one, the group would be
/// set back.
async fn read_positions(
    client: &mut Client<TokioEnv>,
    group: &str,
    topic: &str,
) -> Result<Positions, CallError> {
    let coordinator = Some(client.coordinator(group).await?);
    let response = client.call(coordinator, &describe_request([Text::new(group)])).await?;
    let found = response.groups.first().ok_or(CallError::IncompleteResponse)?;
    if found.error_code == ErrorCode::GroupIdNotFound.code() {
        return Ok(Positions::new());
    }
    check_error_code(found.error_code)?;

    let mut positions = Positions::new();
    let of_topic = found.topics.iter().filter(|described| described.topic_name == topic);
    for partition in of_topic.flat_map(|described| &described.partitions) {
        let index = partition.partition_index as u32;

        // The broker asks the leader only for the lag behind a start offset.
        if partition.error_code == ErrorCode::LeaderNotAvailable.code() {
            positions.insert(index, None);
            continue;
        }
        check_error_code(partition.error_code)?;
        if partition.start_offset >= 0 {
            positions.insert(index, Some(partition.start_offset));
        }
    }
    Ok(positions)
}
