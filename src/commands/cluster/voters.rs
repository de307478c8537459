//! `ottla cluster voters`: changes the voters of a quorum that has them in its log (KIP-853).

use clap::Subcommand;
use ottla_admin::survey::Survey;
use ottla_admin::voters::Voter;
use ottla_config::values::listener::parse_address;
use ottla_protocol::messages::add_raft_voter_request::Listener;
use ottla_protocol::wire::Text;
use serde::Serialize;

use crate::escape::quoted;
use crate::failure::Failure;
use crate::freshness;
use crate::refusal::{OrFail, not_done};
use crate::session::{Caution, Session};

pub const EXAMPLES: &str = "\
Examples:
  ottla cluster voters add 4
  ottla cluster voters remove 1

The cluster needs kraft.version=1: see `ottla cluster upgrade`. `ottla cluster describe` shows the voters.";

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Give a vote to a controller that runs, and has caught up as an observer
    #[command(
        after_help = "Examples:\n  ottla cluster voters add 4\n  ottla cluster voters add 4 CONTROLLER://four.example.com:9093"
    )]
    Add {
        /// The node id of the controller
        #[arg(value_name = "NODE")]
        node: i32,
        /// Where the other controllers reach it [default: what it has registered]
        #[arg(value_name = "LISTENER://HOST:PORT", value_parser = listener)]
        listeners: Vec<Listener>,
        /// Show the observer, without the leader's checks of its role and address, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Take the vote of a controller
    #[command(after_help = "Examples:\n  ottla cluster voters remove 1 --yes")]
    Remove {
        /// The node id of the controller
        #[arg(value_name = "NODE")]
        node: i32,
        #[command(flatten)]
        caution: Caution,
    },
}

#[derive(Serialize)]
struct Row {
    controller: i32,
    directory_id: String,
    change: &'static str,
}

fn listener(text: &str) -> Result<Listener, String> {
    let (name, address) = text.split_once("://").unwrap_or_default();
    let (host, port) = parse_address(address).filter(|_| !name.is_empty()).ok_or_else(|| {
        format!("{} is not LISTENER://HOST:PORT, such as CONTROLLER://four:9093", quoted(text))
    })?;
    Ok(Listener { name: name.to_ascii_uppercase().into(), host: Text::new(host), port })
}

impl Command {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let what = "the voters are not changed";
        let mut survey = Survey::take(&session.admin).await.or_fail(what)?;
        if let Some(error) = survey.undisclosed.take() {
            return Err(not_done(what, error));
        }
        if survey.is_stale() {
            return Err(freshness::stale());
        }

        let (voter, change) = match self {
            Command::Add { node, listeners, dry_run } => {
                let voter = Voter::addable(&survey, node).or_fail(what)?;
                if !dry_run {
                    voter.add(&session.admin, listeners).await.or_fail(what)?;
                }
                (voter, "add")
            }
            Command::Remove { node, caution } => {
                let voter = Voter::removable(&survey, node).or_fail(what)?;
                if caution.proceeds(session, &format!("Take the vote of controller {node}?"))? {
                    voter.remove(&session.admin).await.or_fail(what)?;
                }
                (voter, "remove")
            }
        };

        let row = Row { controller: voter.node, directory_id: voter.directory.to_string(), change };
        session.output.rows(&["controller", "directory_id", "change"], &[row])
    }
}
