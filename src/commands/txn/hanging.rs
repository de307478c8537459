//! `ottla txn find-hanging`, and `abort --hanging`.

use std::time::Duration;

use clap::Args;
use ottla_admin::transactions::hanging::{self, Search};
use ottla_admin::words::plural;
use ottla_admin::{only, visibility};
use ottla_config::values::unit::duration;

use crate::failure::Failure;
use crate::output;
use crate::partitions::{self, Selection, selection};
use crate::refusal::{CHECK_FAILED, OrFail};
use crate::session::{Caution, Session};

const COLUMNS: [&str; 6] =
    ["topic", "partition", "offset", "producer_id", "producer_epoch", "idle_ms"];

#[derive(Args, Clone, Debug)]
pub struct Find {
    /// The partitions to search [default: all]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Only transactions whose last record is so old
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "15min")]
    older_than: Duration,
}

#[derive(Args, Clone, Debug)]
pub struct Place {
    /// The partition in which a transaction hangs
    #[arg(long, value_name = "TOPIC:N", value_parser = selection, requires = "offset")]
    hanging: Option<Selection>,
    /// Its first offset there
    #[arg(long, value_name = "N", requires = "hanging")]
    offset: Option<i64>,
}

impl Find {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let what = "hanging transactions cannot be found";
        let selected = partitions::selected(&session.admin, &self.topics, what).await?;
        let Search { found, doubt } =
            hanging::find(&session.admin, &selected, self.older_than).await.or_fail(what)?;
        if let Some(line) = &doubt {
            output::warn(line);
        }

        session.output.rows(&COLUMNS, &found)?;
        if found.is_empty() {
            if self.topics.is_empty() {
                let advice = "Name the topics to search";
                let checked = visibility::check_sees_all_topics(&session.admin, advice).await;
                checked.or_fail("the search is incomplete")?;
            }
            return session.output.text("no transaction hangs");
        }
        let line = format!(
            "{} found: see `ottla txn abort --help`",
            plural(found.len(), "hanging transaction")
        );
        Err(Failure::Request { code: CHECK_FAILED, line })
    }
}

impl Place {
    pub async fn abort(self, mut session: Session, caution: Caution) -> Result<(), Failure> {
        let what = "no transaction aborted";
        let place =
            self.hanging.filter(|it| it.partitions.as_ref().is_some_and(|it| it.len() == 1));
        let place = [place.ok_or(Failure::Usage("--hanging takes one TOPIC:N".to_owned()))?];
        let offset = self.offset.expect("the parser requires it with --hanging");

        let partition =
            only(partitions::selected(&session.admin, &place, what).await?).or_fail(what)?;
        let found = hanging::at(&session.admin, &partition, offset).await.or_fail(what)?;
        if caution.proceeds(
            &session,
            &format!("Abort the transaction at {offset} of {}?", partition.name()),
        )? {
            found.abort(&session.admin).await.or_fail(what)?;
        }
        session.output.rows(&COLUMNS, &[found.open()])
    }
}
