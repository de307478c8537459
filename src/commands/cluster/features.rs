//! The feature levels of a cluster, and `ottla cluster upgrade`.

use clap::Args;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::wire::Text;
use serde::Serialize;

use crate::escape::quoted;
use crate::failure::Failure;
use crate::freshness;
use crate::refusal::{NOT_FOUND, check, failed};
use crate::session::{Caution, Session};

/// It changes how the voters are configured, so it is raised only when it is named.
const KRAFT_VERSION: &str = "kraft.version";

/// Features that brokers may accept for the sake of a mixed cluster, each with the API that it brings.
const APIS: [(&str, i16); 2] = [("share.version", 76), ("streams.version", 88)];

#[derive(Serialize)]
pub struct Feature {
    feature: String,
    level: i16,
    level_min: i16,
    level_max: i16,
    #[serde(skip)]
    is_served: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Upgrade {
    /// The new levels [default: the highest of each feature that the brokers serve, but kraft.version]
    #[arg(value_name = "FEATURE=LEVEL", value_parser = level)]
    levels: Vec<(String, i16)>,
    #[command(flatten)]
    caution: Caution,
}

#[derive(Serialize)]
struct Change {
    feature: String,
    from: i16,
    to: i16,
}

fn level(text: &str) -> Result<(String, i16), String> {
    let parsed =
        text.split_once('=').and_then(|(name, it)| Some((name.to_owned(), it.parse().ok()?)));
    parsed.ok_or_else(|| format!("{} is not FEATURE=LEVEL, such as kraft.version=1", quoted(text)))
}

pub async fn levels(session: &mut Session, what: &str) -> Result<Vec<Feature>, Failure> {
    let request = ApiVersionsRequest {
        client_software_name: Text::from("ottla"),
        client_software_version: Text::from(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    let versions = session.ask(&request, what).await?;
    let finalized = |name: &Text| versions.finalized_features.iter().find(|it| it.name == *name);
    let has_api = |key: i16| versions.api_keys.iter().any(|api| api.api_key == key);
    let features = versions.supported_features.iter().map(|supported| Feature {
        feature: supported.name.as_str().to_owned(),
        level: finalized(&supported.name).map_or(0, |feature| feature.max_version_level),
        level_min: supported.min_version,
        level_max: supported.max_version,
        is_served: APIS
            .iter()
            .filter(|(name, _)| supported.name == *name)
            .all(|(_, key)| has_api(*key)),
    });
    Ok(features.collect())
}

impl Upgrade {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let what = "no feature upgraded";
        let features = levels(session, what).await?;
        let mut wanted = self.levels;
        if wanted.is_empty() {
            let all = features.iter().filter(|it| it.feature != KRAFT_VERSION && it.is_served);
            wanted.extend(all.map(|it| (it.feature.clone(), it.level_max.max(it.level))));
        }
        let mut changes = Vec::new();
        for (feature, to) in wanted {
            let Some(known) = features.iter().find(|it| it.feature == feature) else {
                let line = format!("{what}: there is no {feature}. See `ottla cluster describe`");
                return Err(Failure::Request { code: NOT_FOUND, line });
            };
            changes.extend((known.level != to).then_some(Change {
                feature,
                from: known.level,
                to,
            }));
        }
        if changes.is_empty() {
            return freshness::nothing_to_do(session, "the features are at these levels already")
                .await;
        }
        send(session, &changes, true, what).await?;
        let named: Vec<_> =
            changes.iter().map(|it| format!("{} to {}", it.feature, it.to)).collect();
        let question = format!("Raise {}? It cannot be undone.", named.join(", "));
        if self.caution.proceeds(session, &question)? {
            send(session, &changes, false, what).await?;
        }
        session.output.rows(&["feature", "from", "to"], &changes)
    }
}

async fn send(
    session: &mut Session,
    changes: &[Change],
    validate_only: bool,
    what: &str,
) -> Result<(), Failure> {
    let updates = changes.iter().map(|change| FeatureUpdateKey {
        feature: Text::new(&change.feature),
        max_version_level: change.to,
        ..FeatureUpdateKey::default()
    });
    let (timeout_ms, feature_updates) = (session.timeout_ms(), updates.collect());
    let request = UpdateFeaturesRequest { timeout_ms, feature_updates, validate_only };
    let response = session.client.call(None, &request).await.map_err(failed(what))?;
    check(what, response.error_code, response.error_message.as_ref())?;
    response.results.iter().try_for_each(|it| check(what, it.error_code, it.error_message.as_ref()))
}
