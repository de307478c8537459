//! The flags that name a store and a restore point. `server/restore/choice` finds that point.

use clap::Args;
use ottla_base::env::erased::DynEnv;
use ottla_client::offsets::Position;
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::CONFLICT;
use ottla_commands::{output, position, progress};
use ottla_config::sources::builder::StartupConfig;
use ottla_config::values::store::StoreUrl;
use ottla_os::TokioEnv;
use ottla_server::restore::choice::{ChoiceError, Points, Reporter, Selector, Wanted};
use ottla_storage::remote::bucket::Bucket;
use ottla_storage::remote::point_reader::PointReader;

use crate::backup::{not_found, store_failure};
use crate::storage::Configuration;

#[derive(Args, Clone, Debug)]
pub struct Store {
    /// The object.store.url of the cluster that made the backup
    #[arg(long, value_name = "URL", value_parser = StoreUrl::parse)]
    pub from: StoreUrl,
    #[command(flatten)]
    pub configuration: Configuration,
}

#[derive(Args, Clone, Debug)]
pub struct Source {
    #[command(flatten)]
    pub store: Store,
    /// The last point up to this time: 2026-01-31T08:00 (UTC), -1h, or milliseconds since 1970 [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time, allow_hyphen_values = true)]
    at: Option<i64>,
    /// The point with this number, also if it is partial
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    point: Option<u64>,
}

pub fn time(text: &str) -> Result<i64, String> {
    match position::position(&format!("@{}", text.trim_start_matches('@'))) {
        Ok(Position::Time { timestamp_ms }) => Ok(timestamp_ms),
        _ => Err(format!("{} is not a time: use 2026-01-31T08:00 or -1h", quoted(text))),
    }
}

pub fn choice_failure(error: ChoiceError) -> Failure {
    match error {
        ChoiceError::Store(error) => store_failure(error),
        ChoiceError::NotFound(line) => not_found(line),
        ChoiceError::Unreadable(line) => Failure::Data(line),
        ChoiceError::StepBack(line) | ChoiceError::Ambiguous(line) => {
            Failure::Request { code: CONFLICT, line }
        }
    }
}

impl Store {
    pub async fn open(&self, env: &TokioEnv, start: &StartupConfig) -> Result<Points, Failure> {
        let bucket = Bucket::open(&DynEnv::new(env.clone()), &self.from.0, &start.config)
            .map_err(|error| Failure::Config(vec![error.to_string()]))?;
        Points::open(bucket).await.map_err(store_failure)
    }
}

impl Source {
    pub fn selector(&self) -> Selector {
        Selector { at: self.at, point: self.point }
    }

    /// The point for a restore.
    pub async fn open(
        &self,
        env: &TokioEnv,
        start: &StartupConfig,
        wanted: Wanted<'_>,
    ) -> Result<PointReader, Failure> {
        let points = self.store.open(env, start).await?;

        let count = points.catalog.end - points.catalog.first;
        let bar = progress::items(count).with_message("searching");
        let reporter = Reporter {
            on_warning: &|line| {
                // Warnings come after the search, and must not share a line with its bar.
                bar.finish_and_clear();
                output::warn(line);
            },
            on_searched: &|passed| bar.set_position(passed),
        };
        self.selector().open(&points, wanted, reporter).await.map_err(choice_failure)
    }
}
