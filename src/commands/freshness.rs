//! Fails a command whose output may be out of date, because its broker is cut off from the controllers.

use ottla_admin::quorum::{NO_LEADER, is_stale};

use super::failure::Failure;
use super::refusal::{CHECK_FAILED, NO_ANSWER, NOT_FOUND};
use super::session::Session;

pub fn stale() -> Failure {
    let line = format!("this may be out of date: {NO_LEADER}. See `ottla cluster health`");
    Failure::Request { code: NO_ANSWER, line }
}

/// Says that nothing is to be done. No change has shown that the metadata is current, so that is
/// checked here.
pub async fn nothing_to_do(session: &mut Session, line: &str) -> Result<(), Failure> {
    if is_stale(&session.admin).await {
        return Err(stale());
    }
    session.output.text(line)
}

/// Runs a command. One that `only_shows` what brokers know fails after its output if that may be stale.
pub async fn guard(
    session: Session,
    only_shows: bool,
    command: impl AsyncFnOnce(Session) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let admin = session.admin.clone();
    let mut check = Box::pin(is_stale(&admin));
    let mut command = Box::pin(command(session));
    if !only_shows {
        return command.await;
    }
    let (done, is_stale) = tokio::select! {
        biased;
        done = &mut command => match done {
            Err(failure) if ![NOT_FOUND, CHECK_FAILED].contains(&failure.code()) => {
                return Err(failure);
            }
            done => (done, check.await),
        },
        is_stale = &mut check => (command.await, is_stale),
    };
    match done {
        Ok(()) if is_stale => Err(stale()),
        Err(failure) if is_stale && failure.code() != 0 => {
            let lines = [failure.lines(), stale().lines()].concat();
            Err(Failure::Several { code: NO_ANSWER, lines })
        }
        done => done,
    }
}
