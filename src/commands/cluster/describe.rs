//! `ottla cluster describe`: the brokers, the controllers and how far each of them is, and the features.

use ottla_admin::survey::Survey;
use ottla_protocol::messages::describe_quorum_response::ReplicaState;
use serde::Serialize;

use super::brokers::Broker;
use super::features::{self, Feature};
use crate::escape::visible;
use crate::failure::Failure;
use crate::freshness;
use crate::refusal::OrFail;
use crate::session::Session;
use crate::table::Printer;

#[derive(Serialize)]
struct Description {
    cluster_id: String,
    quorum_leader: Option<i32>,
    quorum_epoch: i32,
    high_watermark: i64,
    brokers: Vec<Broker>,
    controllers: Vec<Controller>,
    features: Vec<Feature>,
}

#[derive(Serialize)]
struct Controller {
    controller: i32,
    role: &'static str,
    log_end: i64,
    /// Records that the leader has and this one lacks.
    lag: i64,
    /// The time since its last fetch. `None` for the leader, and if it is unknown.
    fetched_ms_ago: Option<i64>,
    /// `None` for an observer.
    up: Option<bool>,
    directory_id: String,
}

pub async fn run(mut session: Session) -> Result<(), Failure> {
    let what = "the cluster cannot be described";
    let survey = Survey::take(&session.admin).await.or_fail(what)?;
    let quorum = survey.quorum.as_ref().map(|quorum| &quorum.state);
    let description = Description {
        cluster_id: survey.cluster_id.clone(),
        quorum_leader: quorum.map(|quorum| quorum.leader_id),
        quorum_epoch: quorum.map_or(0, |quorum| quorum.leader_epoch),
        high_watermark: quorum.map_or(0, |quorum| quorum.high_watermark),
        brokers: survey.brokers.iter().map(|it| Broker::new(it, survey.state_of(it))).collect(),
        controllers: controllers(&survey),
        features: features::levels(&mut session, what).await?,
    };
    let absent = if survey.undisclosed.is_some() { "unknown" } else { "none" };
    print(&mut session.output, &description, absent)?;
    if survey.is_stale() { Err(freshness::stale()) } else { Ok(()) }
}

fn controllers(survey: &Survey) -> Vec<Controller> {
    let Some(quorum) = survey.quorum.as_ref().map(|quorum| &quorum.state) else { return vec![] };
    let leads = |replica: &ReplicaState| replica.replica_id == quorum.leader_id;
    let end = quorum.current_voters.iter().find(|it| leads(it)).map_or(0, |it| it.log_end_offset);
    let controller = |replica: &ReplicaState, role: &'static str, up: Option<bool>| Controller {
        controller: replica.replica_id,
        role: if leads(replica) { "leader" } else { role },
        log_end: replica.log_end_offset,
        lag: (end - replica.log_end_offset.max(0)).max(0),
        fetched_ms_ago: survey.fetched_ms_ago(replica).filter(|_| !leads(replica)),
        up,
        directory_id: replica.replica_directory_id.to_string(),
    };
    let is_up = |voter: &ReplicaState| Some(survey.live_voters.contains(&voter.replica_id));
    let voters = quorum.current_voters.iter().map(|it| controller(it, "follower", is_up(it)));
    voters.chain(quorum.observers.iter().map(|it| controller(it, "observer", None))).collect()
}

fn print(output: &mut Printer, cluster: &Description, absent: &str) -> Result<(), Failure> {
    if output.json {
        return output.object(cluster);
    }
    let Description { cluster_id, quorum_epoch, high_watermark, .. } = cluster;
    let leader = cluster.quorum_leader.map_or(absent.to_owned(), |leader| leader.to_string());
    output.text(&format!(
        "cluster {}  active controller {leader}  epoch {quorum_epoch}  \
         high watermark {high_watermark}\n",
        visible(cluster_id)
    ))?;
    output.rows(&["broker", "address", "rack", "state"], &cluster.brokers)?;
    output.text("")?;
    let columns = ["controller", "role", "log_end", "lag", "fetched_ms_ago", "up", "directory_id"];
    output.rows(&columns, &cluster.controllers)?;
    output.text("")?;
    output.rows(&["feature", "level", "level_min", "level_max"], &cluster.features)
}
