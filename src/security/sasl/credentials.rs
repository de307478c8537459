//! What a client or a node logs in with, from Java's keys or librdkafka's.

use std::collections::BTreeMap;

use ottla_base::env::kerberos::Identity;
use ottla_base::types::cold::ColdCollect;
use ottla_config::layers::Layers;

use super::jaas::{JaasFile, Kind, Module};
use super::lookup::Lookup;
use super::scram::Hash;
use super::settings::{https_options, identity};
use super::{Mechanism, SettingError};
use crate::secret::Secret;

const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
const LOGIN_HANDLERS: [&str; 2] = [
    "oauthbearer.OAuthBearerLoginCallbackHandler",
    "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
];

#[derive(Clone, Debug)]
pub enum Credentials {
    Plain {
        user: String,
        password: Secret,
    },
    /// With `is_token`, the user is the id of a delegation token.
    Scram {
        hash: Hash,
        user: String,
        password: Secret,
        is_token: bool,
    },
    Bearer(TokenSource),
    Kerberos {
        identity: Identity,
        service: String,
    },
}

/// Where tokens come from: a file, or OAuth's grant of client credentials.
#[derive(Clone, Debug)]
pub struct TokenSource {
    pub url: String,
    pub client_id: String,
    pub client_secret: Secret,
    pub scope: Option<String>,
    pub extensions: BTreeMap<String, String>,
    /// The `ssl.*` options for HTTPS.
    pub https: BTreeMap<String, String>,
}

impl Credentials {
    pub fn of_client(
        properties: &BTreeMap<String, String>,
        file: &JaasFile,
    ) -> Result<Self, SettingError> {
        let lookup = Lookup::Client(properties);
        let name = lookup.any(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or("GSSAPI");
        Credentials::read(Mechanism::named("sasl.mechanism", name)?, lookup, file)
    }

    /// What a node sends to `listener` of the others. `key` is the option that names the mechanism.
    pub fn of_node(
        layers: &Layers,
        (listener, key): (&str, &str),
        file: &JaasFile,
    ) -> Result<Credentials, SettingError> {
        let mechanism = Mechanism::named(key, Lookup::Node(layers).text(key).unwrap_or_default())?;
        Credentials::read(mechanism, Lookup::Mechanism(layers, listener, mechanism), file).map_err(
            |error| SettingError {
                problem: format!("{} ({key} is {mechanism})", error.problem),
                ..error
            },
        )
    }

    pub fn mechanism(&self) -> Mechanism {
        match self {
            Credentials::Plain { .. } => Mechanism::Plain,
            Credentials::Scram { hash, .. } => Mechanism::Scram(*hash),
            Credentials::Bearer(_) => Mechanism::Bearer,
            Credentials::Kerberos { .. } => Mechanism::Kerberos,
        }
    }

    fn read(
        mechanism: Mechanism,
        lookup: Lookup<'_>,
        file: &JaasFile,
    ) -> Result<Self, SettingError> {
        lookup.check_class("sasl.login.callback.handler.class", &LOGIN_HANDLERS)?;
        let modules = lookup.modules(file)?.unwrap_or_default();
        let has_no_module = modules.is_empty();
        let of = |wanted: Kind| modules.iter().find(|(kind, _)| *kind == wanted).map(|(_, it)| it);
        // In Java either module gives its user to either mechanism.
        let account = |first: Kind, second: Kind| {
            let mut modules = [of(first), of(second)].into_iter().flatten();
            let module = modules.find(|module| module.option("username").is_some());
            let value =
                |key, other| module.and_then(|it| it.option(key)).or_else(|| lookup.text(other));
            match (value("username", "sasl.username"), value("password", "sasl.password")) {
                (Some(user), Some(password)) => {
                    Ok((user.to_owned(), Secret::new(password), module))
                }
                // Without a module, the properties may be those of librdkafka.
                (user, _) if has_no_module && matches!(lookup, Lookup::Client(_)) => {
                    Err(SettingError::new(
                        if user.is_none() { "sasl.username" } else { "sasl.password" },
                        "a login needs sasl.username and sasl.password, or both in sasl.jaas.config",
                    ))
                }
                _ => Err(SettingError::new(
                    &lookup.jaas_key(),
                    "a login needs a username and a password there",
                )),
            }
        };
        Ok(match mechanism {
            Mechanism::Plain => {
                let (user, password, _) = account(Kind::Plain, Kind::Scram)?;
                Credentials::Plain { user, password }
            }
            Mechanism::Scram(hash) => {
                let (user, password, module) = account(Kind::Scram, Kind::Plain)?;
                let is_token = module.is_some_and(|module| module.is_set("tokenauth"));
                Credentials::Scram { hash, user, password, is_token }
            }
            Mechanism::Bearer => Credentials::Bearer(TokenSource::read(lookup, of(Kind::Bearer))?),
            Mechanism::Kerberos => kerberos(lookup, of(Kind::Kerberos))?,
        })
    }
}

impl TokenSource {
    fn read(lookup: Lookup<'_>, module: Option<&Module>) -> Result<TokenSource, SettingError> {
        let url = lookup
            .text(TOKEN_URL)
            .ok_or_else(|| SettingError::new(TOKEN_URL, "a login needs it"))?;
        let value = |keys: &[&str], key| lookup.any(keys).or_else(|| module?.option(key));
        let id = value(
            &["sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"],
            "clientId",
        );
        let secret = value(
            &[
                "sasl.oauthbearer.client.credentials.client.secret",
                "sasl.oauthbearer.client.secret",
            ],
            "clientSecret",
        );
        if !url.starts_with("file:") && (id.is_none() || secret.is_none()) {
            return Err(SettingError::new(
                &lookup.jaas_key(),
                "a login needs a clientId and a clientSecret there",
            ));
        }

        // A key ranks above the option of a module, as it does for the client and the scope.
        let listed = lookup.text("sasl.oauthbearer.extensions").unwrap_or_default().split(',');
        let of_module = module.into_iter().flat_map(|module| module.prefixed("extension_"));
        let extensions = of_module.chain(listed.filter_map(|pair| pair.split_once('=')));
        let mut https = https_options(module);
        if let Some(path) = lookup.text("https.ca.location") {
            https.retain(|key, _| !key.starts_with("ssl.truststore."));
            https.insert("ssl.ca.location".to_owned(), path.to_owned());
        }

        Ok(TokenSource {
            url: url.to_owned(),
            client_id: id.unwrap_or_default().to_owned(),
            client_secret: Secret::new(secret.unwrap_or_default()),
            scope: value(&["sasl.oauthbearer.scope"], "scope").map(str::to_owned),
            extensions: extensions
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .cold_collect(),
            https,
        })
    }
}

fn kerberos(lookup: Lookup<'_>, module: Option<&Module>) -> Result<Credentials, SettingError> {
    const SERVICE: &str = "sasl.kerberos.service.name";
    let service = lookup.text(SERVICE).or_else(|| module?.option("serviceName"));
    let service =
        service.ok_or_else(|| SettingError::new(SERVICE, "a login by GSSAPI needs it"))?;
    let owned = |key| lookup.text(key).map(str::to_owned);
    let identity = module.map(identity).unwrap_or_else(|| Identity {
        principal: owned("sasl.kerberos.principal"),
        keytab: owned("sasl.kerberos.keytab"),
        ticket_cache: None,
    });
    Ok(Credentials::Kerberos { identity, service: service.to_owned() })
}
