//! Which versions a broker supports, and changes of the cluster that must be refused or change nothing.

use ottla_base::env::Env;
use ottla_base::types::{DirectoryId, NodeId};
use ottla_broker::api::table::Api;
use ottla_config::values::listener::ListenerRole;
use ottla_controller::features::{FEATURES, KRAFT_VERSION};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_raft_voter_request::{AddRaftVoterRequest, Listener};
use ottla_protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::ApiVersionsResponse;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    self, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::metadata_response::MetadataResponse;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use ottla_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::wire::Text;

use super::{BROKER, InspectError, Inspector, TOPIC, expect_equal, id_of};

const CONTROLLERS: i8 = 2;

/// Gives an option its default again.
const DELETE: i8 = 1;

/// An update that raises a feature.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;

/// A feature that has this level in a new cluster.
const FEATURE: (&str, i16) = ("transaction.version", 2);

impl<E: Env> Inspector<'_, E> {
    /// A client may say which cluster and which node it expects (KIP-1242). Returns whether the voters are in
    /// the log, and not in the configuration.
    pub(super) async fn versions(&mut self, all: &MetadataResponse) -> Result<bool, InspectError> {
        let mut keeps_voters = false;
        let node = *self.prng.pick(&self.brokers());
        let (cluster, other) = (all.cluster_id.clone(), Some(Text::from("another")));
        for (name, cluster_id, node_id, code) in [
            ("inspector", None, -1, ErrorCode::None),
            ("inspector-2", cluster.clone(), node, ErrorCode::None),
            ("-inspector", None, -1, ErrorCode::InvalidRequest),
            ("inspector", cluster, node + 1, ErrorCode::RebootstrapRequired),
            ("inspector", other, node, ErrorCode::RebootstrapRequired),
            ("inspector", None, node, ErrorCode::InvalidRequest),
        ] {
            let request = ApiVersionsRequest {
                client_software_name: Text::from(name),
                client_software_version: Text::new(&format!("1.{}", self.prng.between(0..10))),
                cluster_id,
                node_id,
            };
            let answer = self.client.call(Some(NodeId(node)), &request).await?;
            expect_equal("error of ApiVersions", answer.error_code, code.code())?;
            if code == ErrorCode::None {
                keeps_voters = self.check_versions(&answer)?;
            }
        }
        Ok(keeps_voters)
    }

    fn check_versions(&self, answer: &ApiVersionsResponse) -> Result<bool, InspectError> {
        let got = answer.api_keys.iter().map(|it| (it.api_key, it.min_version, it.max_version));
        let range = |api: &Api| (api.key.code(), *api.versions.start(), *api.versions.end());
        let known: Vec<_> = Api::served_to(ListenerRole::Client).map(range).collect();
        expect_equal("versions", got.collect::<Vec<_>>(), known)?;
        let got = answer.supported_features.iter();
        let got = got.map(|it| (&*it.name, it.min_version, it.max_version));
        let known = FEATURES.iter().map(|it| (it.name, it.range.min, it.range.max));
        expect_equal("supported features", got.collect::<Vec<_>>(), known.collect())?;
        let mut got: Vec<_> = answer
            .finalized_features
            .iter()
            .map(|it| (&*it.name, it.min_version_level, it.max_version_level))
            .collect();
        got.sort_unstable();
        let keeps_voters = got.iter().any(|(name, ..)| *name == KRAFT_VERSION);
        let must_keep = self.workload.plan.nodes.len() == 1;
        let must_keep = must_keep || self.workload.plan.has_dynamic_voters();
        expect_equal("voters in the log", keeps_voters || !must_keep, true)?;
        let is_on = |name| name != KRAFT_VERSION || keeps_voters;
        let metadata_version = if self.workload.plan.has_newest_features() { 33 } else { 27 };
        let known = FEATURES.iter().map(|it| (it.name, it.level_with(metadata_version)));
        let known = known.filter(|&(name, level)| level > 0 && is_on(name));
        let mut known: Vec<_> = known.map(|(name, level)| (name, level, level)).collect();
        known.sort_unstable();
        expect_equal("levels of the features", got, known)?;
        let about = (answer.finalized_features_epoch >= 0, answer.zk_migration_ready);
        expect_equal("the rest of ApiVersions", about, (true, false))?;
        Ok(keeps_voters)
    }

    pub(super) async fn refused_changes(&mut self, keeps_voters: bool) -> Result<(), InspectError> {
        let request = DescribeClusterRequest { endpoint_type: CONTROLLERS, ..Default::default() };
        let answer = self.client.call(None, &request).await?;
        let code = ErrorCode::MismatchedEndpointType.code();
        expect_equal("error for the wrong endpoints", answer.error_code, code)?;
        self.update_features().await?;
        self.unchanged_configs().await?;
        let stranger = self.prng.between(100..200) as i32;
        let request = UnregisterBrokerRequest { broker_id: stranger };
        let answer = self.client.call(None, &request).await?;
        let code = ErrorCode::BrokerIdNotRegistered.code();
        expect_equal("error for an unknown broker", answer.error_code, code)?;
        let request = UnregisterControllerRequest { controller_id: stranger };
        let answer = self.client.call(None, &request).await?;
        // Records for it came with a later level of metadata.version.
        let code = match self.workload.plan.has_newest_features() {
            true => ErrorCode::ControllerIdNotRegistered.code(),
            false => ErrorCode::UnsupportedVersion.code(),
        };
        expect_equal("error for an unknown controller", answer.error_code, code)?;
        self.refused_voters(stranger, keeps_voters).await
    }

    /// Options of a broker and of a topic, which are checked and stay as they are.
    async fn unchanged_configs(&mut self) -> Result<(), InspectError> {
        let broker = Text::new(&self.prng.pick(&self.brokers()).to_string());
        let topic = self.workload.plan.topics.first().map(|topic| Text::new(&topic.name));
        let value = Some(Text::new(&self.prng.between(1_000_000..2_000_000).to_string()));
        let topic = topic.map(|topic| (TOPIC, topic, "retention.ms"));
        let resources = [Some((BROKER, broker, "log.retention.ms")), topic];
        for (resource_type, resource_name, name) in resources.into_iter().flatten() {
            let known = vec![(resource_type, resource_name.clone(), 0)];
            let name = Text::from(name);
            let (config, value) = (name.clone(), value.clone());
            let config = alter_configs_request::AlterableConfig { name: config, value };
            // The request replaces all options, and so would turn tiers off.
            let consent =
                (resource_type == TOPIC && self.workload.plan.store.is_some()).then(|| {
                    alter_configs_request::AlterableConfig {
                        name: "remote.log.delete.on.disable".into(),
                        value: Some("true".into()),
                    }
                });
            let resource = alter_configs_request::AlterConfigsResource {
                resource_type,
                resource_name: resource_name.clone(),
                configs: [config].into_iter().chain(consent).collect(),
            };
            let request = AlterConfigsRequest { resources: vec![resource], validate_only: true };
            let answer = self.client.call(None, &request).await?;
            let got = answer.responses.into_iter();
            let got = got.map(|it| (it.resource_type, it.resource_name, it.error_code));
            expect_equal("answer of AlterConfigs", got.collect::<Vec<_>>(), known.clone())?;
            let config = incremental_alter_configs_request::AlterableConfig {
                name,
                config_operation: DELETE,
                value: None,
            };
            let resource = incremental_alter_configs_request::AlterConfigsResource {
                resource_type,
                resource_name,
                configs: vec![config],
            };
            let request =
                IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true };
            let answer = self.client.call(None, &request).await?;
            let got = answer.responses.into_iter();
            let got = got.map(|it| (it.resource_type, it.resource_name, it.error_code));
            expect_equal("answer of IncrementalAlterConfigs", got.collect::<Vec<_>>(), known)?;
        }
        Ok(())
    }

    async fn update_features(&mut self) -> Result<(), InspectError> {
        const TYPES_SINCE: i16 = 1;
        const NO_RESULTS_SINCE: i16 = 2;
        let version = self.version(ApiKey::UpdateFeatures);
        let (name, level) = FEATURE;
        let refused = ErrorCode::InvalidUpdateVersion;
        for (feature, level, upgrade_type, code) in [
            (name, level, UPGRADE, ErrorCode::None),
            (name, level + 1, UPGRADE, refused),
            (name, level - 1, UPGRADE, refused),
            (name, level + 1, SAFE_DOWNGRADE, refused),
            ("nonsense.version", 1, UPGRADE, refused),
        ] {
            let has_types = version >= TYPES_SINCE;
            let update = FeatureUpdateKey {
                feature: Text::from(feature),
                max_version_level: level,
                allow_downgrade: !has_types && upgrade_type == SAFE_DOWNGRADE,
                upgrade_type: if has_types { upgrade_type } else { UPGRADE },
            };
            let request = UpdateFeaturesRequest {
                timeout_ms: self.prng.between(4_000..9_000) as i32,
                feature_updates: vec![update],
                validate_only: has_types && self.random_bool(),
            };
            let answer = self.client.call(None, &request).await?;
            let what = format!("error for {feature} at {level}");
            expect_equal(&what, answer.error_code, code.code())?;
            let got = answer.results.iter().map(|it| (&*it.feature, it.error_code));
            let has_results = version < NO_RESULTS_SINCE && code == ErrorCode::None;
            let known = Vec::from_iter(has_results.then_some((feature, 0)));
            expect_equal("results of UpdateFeatures", got.collect::<Vec<_>>(), known)?;
        }
        Ok(())
    }

    /// Nobody is added or removed.
    async fn refused_voters(
        &mut self,
        stranger: i32,
        keeps_voters: bool,
    ) -> Result<(), InspectError> {
        let controllers: Vec<i32> = self.workload.plan.controllers().map(id_of).collect();
        let voter = *self.prng.pick(&controllers);
        let other = Some(Text::from("another"));
        let unless_fixed = |code| if keeps_voters { code } else { ErrorCode::UnsupportedVersion };
        for (cluster_id, code) in [
            (None, unless_fixed(ErrorCode::DuplicateVoter)),
            (other.clone(), ErrorCode::InconsistentClusterId),
        ] {
            let listener = Listener {
                name: Text::from("CONTROLLER"),
                host: Text::new(&format!("host-{}", self.prng.between(0..10))),
                port: self.prng.between(1000..2000) as u16,
            };
            let request = AddRaftVoterRequest {
                cluster_id,
                timeout_ms: self.prng.between(4_000..9_000) as i32,
                voter_id: voter,
                voter_directory_id: DirectoryId::random(|| self.prng.next_u64()),
                listeners: vec![listener],
                ack_when_committed: self.random_bool(),
            };
            let answer = self.client.call(None, &request).await?;
            let what = format!("error for a voter twice, {:?}", answer.error_message);
            expect_equal(&what, answer.error_code, code.code())?;
        }
        for (cluster_id, code) in [
            (None, unless_fixed(ErrorCode::VoterNotFound)),
            (other, ErrorCode::InconsistentClusterId),
        ] {
            let request = RemoveRaftVoterRequest {
                cluster_id,
                voter_id: stranger,
                voter_directory_id: DirectoryId::random(|| self.prng.next_u64()),
            };
            let answer = self.client.call(None, &request).await?;
            let what = format!("error for an unknown voter, {:?}", answer.error_message);
            expect_equal(&what, answer.error_code, code.code())?;
        }
        Ok(())
    }
}
