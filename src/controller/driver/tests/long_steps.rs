//! Heartbeats beside a decision that takes longer than a session.

use std::task::Poll;

use ottla_base::types::{BrokerEpoch, Instant};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_testkit::memory::clock::ManualClock;
use tokio::sync::oneshot;

use super::*;
use crate::context::Context;
use crate::current_step::LONG_STEP_MIN;
use crate::heartbeat_connections::HeartbeatGuard;
use crate::request::{Committed, ControllerResult, Requester};
use crate::sessions::{Heartbeat, Presence};

const SESSION: Duration = Duration::from_secs(9);
const HEARTBEAT_INTERVAL: Duration = LONG_STEP_MIN.saturating_mul(2);
const BROKER: NodeId = NodeId(2);

/// A controller, and a broker in another process.
#[derive(Clone)]
struct Scene {
    env: MemoryEnv,
    clock: ManualClock,
    controller: ControllerHandle,
    heartbeat: BrokerHeartbeatRequest,
    _connection: Arc<HeartbeatGuard>,
}

type Decide = Box<dyn FnOnce(&Context<'_>) + Send>;

/// A request whose decision is a function of the test, and has no records.
struct Scripted {
    queued_at: Instant,
    decide: Option<Decide>,
}

impl Operation for Scripted {
    fn api(&self) -> ApiKey {
        ApiKey::ElectLeaders
    }

    fn queued_at(&self) -> Instant {
        self.queued_at
    }

    fn deadline(&self) -> Instant {
        self.queued_at.after(100 * SESSION)
    }

    fn heartbeat(&self) -> Option<Heartbeat> {
        None
    }

    fn requester(&self) -> Option<Requester> {
        None
    }

    fn decide(&mut self, context: &mut Context<'_>) -> ControllerResult<()> {
        self.decide.take().expect("a request is decided once")(context);
        ControllerResult::new(vec![], ())
    }

    fn complete(self: Box<Self>, _: Offset) {}

    fn fail(self: Box<Self>, error: ControllerError) {
        panic!("{error}");
    }
}

impl Scene {
    async fn new() -> (Node, Scene) {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let (env, clock) = MemoryEnv::with_manual_clock(real);
        let node = start_node_with(&env, 1, |options| options.session_timeout = SESSION).await;
        let controller = node.started.controller.clone();

        let registration = TestController::registration_of(BROKER.0, 1);
        let epoch = controller.handle(registration).await.broker_epoch;
        let connection =
            controller.heartbeat_connections().on_heartbeat((BROKER, BrokerEpoch(epoch)));
        let heartbeat =
            BrokerHeartbeatRequest { broker_id: BROKER.0, ..TestController::heartbeat(epoch) };
        assert!(!controller.handle(heartbeat.clone()).await.is_fenced);

        (node, Scene { env, clock, controller, heartbeat, _connection: Arc::new(connection) })
    }

    /// Queues a request. Its decision runs `decide`, and so keeps the controller busy.
    fn queue<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&Scene, &Context<'_>) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        let scene = self.clone();
        let decide: Decide = Box::new(move |context| _ = sender.send(decide(&scene, context)));

        let request = Scripted { queued_at: self.env.clock().now(), decide: Some(decide) };
        assert!(self.controller.operations.try_send(Box::new(request)).is_ok());
        result
    }

    /// Sends a heartbeat, and lets one interval pass without giving the controller a turn.
    fn beat(&self, heartbeat: BrokerHeartbeatRequest) -> Poll<Committed<BrokerHeartbeatRequest>> {
        let mut context = task::Context::from_waker(Waker::noop());
        let mut answer = pin!(self.controller.commit(heartbeat));

        let at_once = answer.as_mut().poll(&mut context);
        self.clock.advance(HEARTBEAT_INTERVAL);
        if at_once.is_ready() { at_once } else { answer.poll(&mut context) }
    }

    /// Returns how many of the heartbeats were answered.
    fn beat_for_two_sessions(&self) -> usize {
        let answers = (0..BEATS).map(|_| self.beat(self.heartbeat.clone()));
        let serving = answers.filter(|answer| match answer {
            Poll::Ready(Ok((response, _))) => response.error_code == 0 && !response.is_fenced,
            Poll::Ready(Err(_)) | Poll::Pending => false,
        });
        serving.count()
    }
}

const BEATS: usize = (2 * SESSION.as_millis() / HEARTBEAT_INTERVAL.as_millis()) as usize;

#[tokio::test]
async fn heartbeats_are_answered_during_a_long_decision_and_do_not_fill_the_queue() {
    let (node, scene) = Scene::new().await;
    let before = node.image().broker(BROKER).cloned();

    let long = scene.queue(|scene, _| {
        let queue = &scene.controller.operations;
        (scene.beat_for_two_sessions(), queue.max_capacity() - queue.capacity())
    });
    let (answered, queued) = long.await.unwrap();
    assert_eq!(answered, BEATS);
    assert!(queued <= 2, "{queued} heartbeats wait");

    settle().await;
    assert_eq!(node.image().broker(BROKER).cloned(), before, "the broker is not fenced");
}

#[tokio::test]
async fn a_heartbeat_that_needs_a_decision_waits_for_it() {
    let (_node, scene) = Scene::new().await;

    let long = scene.queue(|scene, _| {
        let usual = scene.heartbeat.clone();
        scene.beat_for_two_sessions();

        let directory = DirectoryId([100 + BROKER.0 as u8; 16]);
        let unusual = [
            BrokerHeartbeatRequest { want_shut_down: true, ..usual.clone() },
            BrokerHeartbeatRequest { want_fence: true, ..usual.clone() },
            BrokerHeartbeatRequest { offline_log_dirs: vec![directory], ..usual.clone() },
            BrokerHeartbeatRequest { broker_epoch: usual.broker_epoch - 1, ..usual },
        ];
        unusual.map(|heartbeat| scene.beat(heartbeat).is_pending())
    });
    assert_eq!(long.await.unwrap(), [true; 4]);
}

#[tokio::test]
async fn a_controller_that_is_in_no_step_answers_no_heartbeat_ahead_of_its_queue() {
    let (_node, scene) = Scene::new().await;

    assert!(scene.beat(scene.heartbeat.clone()).is_pending());
}

#[tokio::test]
async fn a_broker_that_is_silent_during_a_long_decision_is_fenced_after_it() {
    let (node, scene) = Scene::new().await;

    scene.queue(|scene, _| scene.clock.advance(SESSION)).await.unwrap();
    settle().await;
    assert!(node.image().broker(BROKER).unwrap().fenced);
}

#[tokio::test]
async fn a_decision_behind_a_long_one_does_not_take_the_waiting_brokers_for_silent() {
    let (_node, scene) = Scene::new().await;

    let long = scene.queue(|scene, _| scene.beat_for_two_sessions());
    let next = scene.queue(|_, context| context.sessions.presence(BROKER, context.now));

    long.await.unwrap();
    assert_eq!(next.await.unwrap(), Presence::Present);
}
