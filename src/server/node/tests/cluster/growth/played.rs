//! Brokers that only the controller knows: a test sends their requests, and nothing runs for them.

use ottla_controller::testing::TestController;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;

use super::*;

/// The ids below it are those of the real nodes.
pub const FIRST_PLAYED: i32 = 10;

pub struct PlayedBroker {
    id: i32,
    epoch: i64,
}

impl PlayedBroker {
    /// The broker stays fenced until it serves.
    pub async fn register(cluster: &Cluster, id: i32, incarnation: u8) -> PlayedBroker {
        let request = BrokerRegistrationRequest {
            cluster_id: Text::new(CLUSTER),
            ..TestController::registration_of(id, incarnation)
        };
        let registered = cluster.ask_controller(&request, |response| response.error_code).await;
        assert_eq!(registered.error_code, 0);

        PlayedBroker { id, epoch: registered.broker_epoch }
    }

    pub async fn serve(&self, cluster: &Cluster) {
        self.beat(cluster, self.heartbeat()).await;
    }

    pub async fn stop(self, cluster: &Cluster) {
        self.beat(cluster, BrokerHeartbeatRequest { want_fence: true, ..self.heartbeat() }).await;
    }

    fn heartbeat(&self) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest { broker_id: self.id, ..TestController::heartbeat(self.epoch) }
    }

    async fn beat(&self, cluster: &Cluster, request: BrokerHeartbeatRequest) {
        let response = cluster.ask_controller(&request, |response| response.error_code).await;
        assert_eq!((response.error_code, response.is_fenced), (0, request.want_fence));
    }
}
