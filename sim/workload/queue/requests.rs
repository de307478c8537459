//! What an operator asks about a share group with one topic.

use ottla_base::env::Env;
use ottla_base::types::cold::ColdSort;
use ottla_client::{CallError, Client};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::messages::{
    alter_share_group_offsets_request as alter, delete_share_group_offsets_request as delete,
    describe_share_group_offsets_request as describe, incremental_alter_configs_request as configs,
};
use ottla_protocol::wire::{Request, Text};

use super::check_codes;

pub struct Group<'a, E: Env> {
    pub client: &'a mut Client<E>,
    pub id: &'a str,
    pub topic: &'a str,
}

impl<E: Env> Group<'_, E> {
    /// Asks the coordinator of the group.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, CallError> {
        let coordinator = self.client.coordinator(self.id).await?;
        self.client.call(Some(coordinator), request).await
    }

    pub async fn configure(&mut self, options: &[(&str, &str)]) -> Result<(), CallError> {
        let set = |(name, value): &(&str, &str)| configs::AlterableConfig {
            name: Text::new(name),
            config_operation: 0,
            value: Some(Text::new(value)),
        };
        let resources = vec![configs::AlterConfigsResource {
            resource_type: ConfigResource::GROUP,
            resource_name: Text::new(self.id),
            configs: options.iter().map(set).collect(),
        }];
        let request = configs::IncrementalAlterConfigsRequest { resources, validate_only: false };
        check_codes(
            self.client.call(None, &request).await?.responses.iter().map(|it| it.error_code),
        )
    }

    pub async fn reset(
        &mut self,
        partition_index: i32,
        start_offset: i64,
    ) -> Result<(), CallError> {
        let topics = vec![alter::AlterShareGroupOffsetsRequestTopic {
            topic_name: Text::new(self.topic),
            partitions: vec![alter::AlterShareGroupOffsetsRequestPartition {
                partition_index,
                start_offset,
            }],
        }];
        let request = alter::AlterShareGroupOffsetsRequest { group_id: Text::new(self.id), topics };
        let response = self.call(&request).await?;
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        check_codes(partitions.map(|it| it.error_code).chain([response.error_code]))
    }

    pub async fn delete_offsets(&mut self) -> Result<(), CallError> {
        let topics =
            vec![delete::DeleteShareGroupOffsetsRequestTopic { topic_name: Text::new(self.topic) }];
        let request =
            delete::DeleteShareGroupOffsetsRequest { group_id: Text::new(self.id), topics };
        let response = self.call(&request).await?;
        check_codes(response.responses.iter().map(|it| it.error_code).chain([response.error_code]))
    }

    /// The start offset and the lag of these partitions, or of all that the group knows.
    pub async fn offsets(&mut self, only: Option<Vec<i32>>) -> Result<Vec<(i64, i64)>, CallError> {
        let (group_id, topic_name) = (Text::new(self.id), Text::new(self.topic));
        let topics = only.map(|partitions| {
            vec![describe::DescribeShareGroupOffsetsRequestTopic { topic_name, partitions }]
        });
        let groups = vec![describe::DescribeShareGroupOffsetsRequestGroup { group_id, topics }];
        let groups =
            self.call(&describe::DescribeShareGroupOffsetsRequest { groups }).await?.groups;
        check_codes(groups.iter().map(|it| it.error_code))?;
        let topics = groups.into_iter().flat_map(|it| it.topics);
        let mut partitions = Vec::from_iter(topics.flat_map(|it| it.partitions));
        check_codes(partitions.iter().map(|it| it.error_code))?;
        partitions.cold_sort_by_key(|it| it.partition_index);
        Ok(partitions.iter().map(|it| (it.start_offset, it.lag)).collect())
    }
}
