//! Drills that change options and features while the cluster runs.

use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode::{self, InvalidConfig, InvalidRequest, MessageTooLarge};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::wire::Text;
use ottla_sim_world::world::id_of;

use super::refusals::Target;
use super::{Drills, Outcome, PATIENCE_MS, expect, expect_code};

pub const SET: i8 = 0;
pub const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const ELR: &str = "eligible.leader.replicas.version";
const METADATA: &str = "metadata.version";
const MIN_ISR: &str = "min.insync.replicas";

pub const UPGRADE: i8 = 1;
pub const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

/// An operation, the name of an option, and a value.
type Change<'a> = (i8, &'a str, &'a str);

impl Drills {
    pub(super) async fn options(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[]).await?;
        self.precedence(node).await?;
        self.invalid_values(node).await?;
        self.thread_counts(node).await?;
        let topic = ConfigResource::topic(&self.topic);
        for (operation, value, result) in
            [(APPEND, "compact", "delete,compact"), (SUBTRACT, "compact", "delete")]
        {
            self.alter(node, &topic, (operation, "cleanup.policy", value)).await?;
            let image = self.checker.image();
            expect(
                "cleanup.policy",
                image.topic_config(&self.topic, "cleanup.policy"),
                Some(result),
            )?;
        }
        self.features(node).await
    }

    async fn features(&self, node: usize) -> Outcome {
        let metadata = self.checker.image().feature(METADATA);
        self.update_features(node, &[(ELR, 0, UPGRADE, false), (ELR, 0, SAFE_DOWNGRADE, true)])
            .await?;
        // Without eligible leader replicas the brokers may differ in this option. With them they must not.
        let (cluster, broker) =
            (ConfigResource::all_brokers(), ConfigResource::broker(id_of(node)));
        self.alter(node, &cluster, (DELETE, MIN_ISR, "")).await?;
        self.alter(node, &broker, (SET, MIN_ISR, "1")).await?;
        let updates = [
            (ELR, 1, SAFE_DOWNGRADE, false),
            (ELR, 1, UPGRADE, true),
            (ELR, 2, UPGRADE, false),
            (ELR, -1, SAFE_DOWNGRADE, false),
            ("nonsense", 1, UPGRADE, false),
            (METADATA, metadata, UPGRADE, true),
            (METADATA, 1000, UPGRADE, false),
            (METADATA, 14, SAFE_DOWNGRADE, false),
            (METADATA, 14, UNSAFE_DOWNGRADE, false),
            (METADATA, metadata, UNSAFE_DOWNGRADE + 1, false),
            ("nonsense", 0, SAFE_DOWNGRADE, false),
        ];
        self.update_features(node, &updates).await?;
        let image = self.checker.image();
        let is_set = [&cluster, &broker].map(|it| image.config(it).contains_key(MIN_ISR));
        expect("min.insync.replicas of the cluster and of the broker", is_set, [true, false])
    }

    /// Without eligible leader replicas the last member stays in the in-sync set, and only it is elected.
    pub(super) async fn without_elr(&mut self) -> Outcome {
        let [last, other] = self.two_brokers();
        self.create(&[last, other], &[]).await?;
        self.fill(last, 1, 10).await?;
        self.update_features(last, &[(ELR, 0, SAFE_DOWNGRADE, true)]).await?;
        self.stop(other);
        within!(self, PATIENCE_MS, !self.world.is_running(other));
        self.stop(last);
        self.world.start(other);
        within!(self, PATIENCE_MS, self.world.is_serving(other) && !self.world.is_running(last));
        self.sleep(12_000).await;
        let partition = self.partition();
        let state = (partition.leader, &partition.isr[..], partition.elr.len());
        expect("leader, in-sync set and eligible replicas", state, (None, &[id_of(last)], 0))?;
        self.world.start(last);
        within!(self, PATIENCE_MS, self.is_healthy());
        expect("leader", self.leader(), Some(last))?;
        // A reassignment may also take replicas away.
        self.reassign(last, Some(&[other])).await?;
        within!(self, PATIENCE_MS, self.partition().replicas == [id_of(other)]);
        self.update_features(last, &[(ELR, 1, UPGRADE, true)]).await
    }

    /// The cluster works at each newer `metadata.version`, and goes back only where no record has changed.
    pub(super) async fn metadata_upgrade(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[]).await?;
        // Since 30 a registration has cordoned directories. 32 and 33 change records, too.
        for (level, may_go_back) in [(28, true), (29, true), (30, false), (31, true), (32, false)] {
            let up = (METADATA, level, UPGRADE, true);
            let down = (METADATA, level - 1, SAFE_DOWNGRADE, may_go_back);
            self.update_features(node, &[up, down, up]).await?;
            if level == 30 {
                self.restart(node).await?;
                let image = self.checker.image();
                let known = image.broker(id_of(node)).ok_or("not registered")?;
                expect("cordoned directories", &known.cordoned_directories, &Some(vec![]))?;
            }
        }
        let (to, unknown) =
            (Target::broker(node), UnregisterControllerRequest { controller_id: 99 });
        self.expect_error(to, &unknown, ErrorCode::UnsupportedVersion).await?;
        self.update_features(node, &[(METADATA, 33, UPGRADE, true)]).await?;
        self.expect_error(to, &unknown, ErrorCode::ControllerIdNotRegistered).await?;
        self.restart(node).await
    }

    async fn restart(&self, node: usize) -> Outcome {
        self.stop(node);
        within!(self, PATIENCE_MS, !self.world.is_running(node));
        self.world.start(node);
        within!(self, PATIENCE_MS, self.is_healthy() && self.takes_records(node).await);
        Ok(())
    }

    /// Each update has a feature, a level, a type, and whether it is allowed.
    async fn update_features(
        &self,
        node: usize,
        updates: &[(&'static str, i16, i8, bool)],
    ) -> Outcome {
        for &(name, level, upgrade_type, is_allowed) in updates {
            let before = self.checker.image().feature(name);
            let (feature, max_version_level) = (Text::from(name), level);
            let update = FeatureUpdateKey {
                feature,
                max_version_level,
                upgrade_type,
                allow_downgrade: false,
            };
            let what = format!("{update:?}");
            let request =
                UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
            let code = if is_allowed { ErrorCode::None } else { ErrorCode::InvalidUpdateVersion };
            expect_code(&what, self.call(node, &request).await?.error_code, code)?;
            let after = self.checker.image().feature(name);
            expect(&what, after, if is_allowed { level } else { before })?;
        }
        Ok(())
    }

    /// The topic goes before the broker, and that before the cluster. A change is in force when it is confirmed.
    async fn precedence(&self, node: usize) -> Outcome {
        let (cluster, broker) =
            (ConfigResource::all_brokers(), ConfigResource::broker(id_of(node)));
        let topic = ConfigResource::topic(&self.topic);
        for (resource, change, code) in [
            (&cluster, (SET, "message.max.bytes", "5000"), MessageTooLarge),
            (&broker, (SET, "message.max.bytes", "7000"), ErrorCode::None),
            (&topic, (SET, "max.message.bytes", "5000"), MessageTooLarge),
            (&topic, (DELETE, "max.message.bytes", ""), ErrorCode::None),
            (&broker, (DELETE, "message.max.bytes", ""), MessageTooLarge),
            (&cluster, (DELETE, "message.max.bytes", ""), ErrorCode::None),
        ] {
            self.alter(node, resource, change).await?;
            expect_code(
                &format!("after {change:?} of {resource:?}"),
                self.produce(node, 6000).await?,
                code,
            )?;
        }
        Ok(())
    }

    /// A number of threads may be doubled, from what the broker has now.
    async fn thread_counts(&self, node: usize) -> Outcome {
        let broker = ConfigResource::broker(id_of(node));
        for (count, code) in [
            ("32", InvalidRequest),
            ("16", ErrorCode::None),
            ("32", ErrorCode::None),
            ("16", ErrorCode::None),
        ] {
            expect_code(
                count,
                self.try_alter(node, &broker, (SET, "num.io.threads", count)).await?,
                code,
            )?;
        }
        self.alter(node, &broker, (DELETE, "num.io.threads", "")).await
    }

    async fn invalid_values(&self, node: usize) -> Outcome {
        let before = self.checker.image();
        let (topic, broker) =
            (ConfigResource::topic(&self.topic), ConfigResource::broker(id_of(node)));
        let group = ConfigResource::new(ConfigResource::GROUP, "group");
        for (resource, change, code) in [
            (&topic, (SET, "segment.bytes", "1"), InvalidConfig),
            (&topic, (SET, "nonsense", "1"), InvalidConfig),
            (&topic, (APPEND, "retention.ms", "1"), InvalidConfig),
            (&topic, (SET, "leader.replication.throttled.replicas", "0:1,*"), InvalidConfig),
            (
                &ConfigResource::topic("none"),
                (SET, "retention.ms", "1"),
                ErrorCode::UnknownTopicOrPartition,
            ),
            (&broker, (SET, "num.network.threads", "abc"), InvalidRequest),
            (&broker, (SET, "min.insync.replicas", "2"), InvalidConfig),
            (&ConfigResource::all_brokers(), (DELETE, "min.insync.replicas", ""), InvalidConfig),
            (&group, (SET, "consumer.session.timeout.ms", "1"), InvalidConfig),
        ] {
            expect_code(
                &format!("{change:?}"),
                self.try_alter(node, resource, change).await?,
                code,
            )?;
        }
        expect("options are unchanged", self.checker.image().configs == before.configs, true)
    }

    pub(super) async fn set_topic_option(&self, node: usize, name: &str, value: &str) -> Outcome {
        self.alter(node, &ConfigResource::topic(&self.topic), (SET, name, value)).await
    }

    pub(super) async fn alter(
        &self,
        node: usize,
        resource: &ConfigResource,
        change: Change<'_>,
    ) -> Outcome {
        expect_code(
            &format!("{change:?}"),
            self.try_alter(node, resource, change).await?,
            ErrorCode::None,
        )
    }

    async fn try_alter(
        &self,
        node: usize,
        resource: &ConfigResource,
        change: Change<'_>,
    ) -> Outcome<i16> {
        let (config_operation, name, value) = change;
        let value = (config_operation != DELETE).then(|| Text::new(value));
        let resource = AlterConfigsResource {
            resource_type: resource.kind,
            resource_name: Text::new(&resource.name),
            configs: vec![AlterableConfig { name: Text::new(name), config_operation, value }],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        Ok(self.call(node, &request).await?.responses.first().ok_or("no resource")?.error_code)
    }
}
