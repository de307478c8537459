//! A fault is a trigger, an action and an end. Pure.

use serde::{Deserialize, Serialize};

/// A longer fault would outlast the patience of any run.
const LIMIT_MS_MAX: u64 = 600_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    pub action: Action,
    pub when: Trigger,
    pub until: Until,
    /// It ends after this time, whatever `until` says.
    pub limit_ms: u64,
}

/// Names an exchange by its content, because counts of requests and times differ from run to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trigger {
    pub moment: Moment,
    pub point: Point,
    /// The topic that is written or committed, or one that the transaction writes to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The group that commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The id of the input record that is fetched or committed. Other points wait until it was fetched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The id of a record in the Produce request, or in the transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// For records that are not known in advance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<Sample>,
}

/// Takes the contents whose hash with `salt` is a multiple of `one_in`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sample {
    pub salt: u64,
    pub one_in: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    Produce,
    Fetch,
    /// Of offsets, also in a transaction, or an acknowledgement in a share group.
    Commit,
    /// The commit of a transaction.
    EndTransaction,
    Assignment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// The broker does not have the request yet.
    Request,
    /// The broker has succeeded, and the client does not know it yet.
    Response,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Holds the frame, and then closes the connection.
    Disconnect,
    /// Holds the frame, and then passes it on.
    Delay,
    /// Closes the connection, and forwards the request after its retry.
    Late,
    /// Answers each such request with an error that says that nothing was done.
    Refuse,
    /// Answers each write to the trigger's topic, or without one each write, as Kafka does while
    /// its clock is far from the producer's. No client retries that, whatever its timeouts are.
    Deny,
    /// Answers each such request with an error that leaves the outcome open.
    TimeOut,
    /// Each fetch returns one batch.
    Trickle,
    /// A quota slows down all clients.
    Throttle,
    /// Holds the frame while the partition, or the coordinator, moves to another broker.
    MoveLeader,
    /// Holds the frame while its broker is killed and started again.
    RestartBroker,
    /// Holds the frame while the process is removed from its groups.
    Rebalance,
    /// Holds the frame while another producer takes the transactional id.
    Fence,
    /// Holds the frame while the process is frozen, and another one takes over.
    Zombie,
    /// SIGTERM, while the frame is held.
    Terminate,
    /// Holds the frame, and then sends SIGKILL.
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    Now,
    Limit,
    /// The input record is committed or acknowledged.
    Committed,
    ClientCloses,
    /// The client commits past the record, aborts, takes a new producer id, or exits.
    ClientGivesUp,
    RetrySucceeds,
}

impl Trigger {
    /// The first exchange at this point, whatever its content is.
    pub fn any(moment: Moment, point: Point) -> Trigger {
        Trigger { moment, point, topic: None, group: None, input: None, output: None, sample: None }
    }
}

impl Action {
    pub fn holds_frame(self) -> bool {
        !self.gives_errors() && !matches!(self, Action::Trickle | Action::Throttle)
    }

    pub fn gives_errors(self) -> bool {
        matches!(self, Action::Refuse | Action::Deny | Action::TimeOut)
    }

    pub fn signals_process(self) -> bool {
        matches!(self, Action::Zombie | Action::Terminate | Action::Crash)
    }

    /// Whether the driver must do something to the cluster or to a process when the fault fires.
    pub(super) fn strikes_at_start(self) -> bool {
        matches!(self, Action::Throttle | Action::Zombie | Action::Terminate)
    }

    pub(super) fn strikes_at_end(self) -> bool {
        matches!(
            self,
            Action::Throttle
                | Action::MoveLeader
                | Action::RestartBroker
                | Action::Rebalance
                | Action::Fence
                | Action::Zombie
                | Action::Crash
        )
    }

    pub fn needs_driver(self) -> bool {
        self.strikes_at_start() || self.strikes_at_end()
    }
}

impl Fault {
    /// Says why Kafka could not do this.
    pub fn check(&self) -> Result<(), &'static str> {
        let Trigger { moment, point, .. } = self.when;
        let is_write = matches!(point, Point::Produce | Point::Commit | Point::EndTransaction);

        match self.action {
            _ if self.limit_ms > LIMIT_MS_MAX => Err("limit_ms is more than ten minutes"),
            _ if self.when.sample.is_some_and(|sample| sample.one_in == 0) => Err("one_in is 0"),
            _ if !is_write && moment == Moment::Request => {
                Err("a fetch or an assignment is only known by its response")
            }
            _ if !is_write && self.when.topic.is_some() => {
                Err("a fetch or an assignment takes no topic")
            }
            _ if point != Point::Commit && self.when.group.is_some() => {
                Err("only a commit has a group")
            }
            Action::Deny if point != Point::Produce => Err("only a Produce request can be denied"),
            Action::Refuse | Action::Deny if moment == Moment::Response => {
                Err("a request that has succeeded cannot be refused")
            }
            Action::Refuse | Action::TimeOut if !is_write => Err("only writes get errors"),
            Action::Late if point != Point::Produce || moment == Moment::Response => {
                Err("only a Produce request can be late")
            }
            _ => Ok(()),
        }
    }
}

/// One fault for content that is not known in advance. `draw` gives random numbers. It signals no process.
pub fn draw_sampled(draw: &mut dyn FnMut() -> u64) -> Fault {
    const POINTS: [Point; 7] = [
        Point::Produce,
        Point::Produce,
        Point::Produce,
        Point::Commit,
        Point::Commit,
        Point::EndTransaction,
        Point::Fetch,
    ];
    const ACTIONS: [Action; 11] = [
        Action::Disconnect,
        Action::Delay,
        Action::Late,
        Action::Refuse,
        Action::TimeOut,
        Action::Trickle,
        Action::Throttle,
        Action::MoveLeader,
        Action::RestartBroker,
        Action::Rebalance,
        Action::Fence,
    ];
    const LIMITS_MS: [u64; 3] = [300, 1500, 6000];
    const ONE_IN: u64 = 4;

    let salt = draw();
    let mut below = |count: usize| (draw() % count as u64) as usize;
    loop {
        let action = ACTIONS[below(ACTIONS.len())];
        let point = POINTS[below(POINTS.len())];
        let moment = [Moment::Request, Moment::Response][below(2)];
        let until = match action {
            Action::Late => Until::RetrySucceeds,
            Action::Delay | Action::Trickle | Action::Throttle => Until::Limit,
            Action::Disconnect => [Until::Now, Until::ClientCloses][below(2)],
            Action::Refuse | Action::TimeOut => [Until::Now, Until::ClientGivesUp][below(2)],
            _ => Until::Now,
        };

        let sample = Some(Sample { salt, one_in: ONE_IN });
        let when = Trigger { sample, ..Trigger::any(moment, point) };
        let fault = Fault { action, when, until, limit_ms: LIMITS_MS[below(LIMITS_MS.len())] };
        if fault.check().is_ok() {
            return fault;
        }
    }
}
