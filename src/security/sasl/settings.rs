//! How peers log in to one listener, from its options. What is not understood is an error, never less protection.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::kerberos::Identity;
use ottla_base::types::cold::ColdCollect;
use ottla_config::layers::Layers;
use ottla_config::option::split_list;

use super::jaas::{JaasFile, Kind, Module};
use super::jwt::Expected;
use super::kerberos_rules::Rules;
use super::lookup::Lookup;
use super::plain::Accounts;
use super::{Mechanism, SettingError};
use crate::secret::Secret;

const MECHANISMS: &str = "sasl.enabled.mechanisms";
pub const KEY_SET_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const SERVER_HANDLERS: [&str; 4] = [
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    "plain.internals.PlainServerCallbackHandler",
    "scram.internals.ScramServerCallbackHandler",
];

#[derive(Clone, Debug)]
pub struct ListenerSettings {
    pub mechanisms: Vec<Mechanism>,
    pub accounts: Accounts,
    pub bearer: Option<BearerSettings>,
    pub kerberos: Option<(Identity, Rules)>,
    pub failure_delay: Duration,
    pub message_bytes_max: i32,
    /// `connections.max.reauth.ms` of each mechanism that has one.
    pub lifetimes_ms_max: BTreeMap<Mechanism, i64>,
}

#[derive(Clone, Debug)]
pub struct BearerSettings {
    pub key_set_url: String,
    pub refresh: Duration,
    pub expected: Expected,
    /// The `ssl.*` options of the JAAS line, for HTTPS.
    pub https: BTreeMap<String, String>,
}

impl ListenerSettings {
    pub fn of(layers: &Layers, listener: &str, file: &JaasFile) -> Result<Self, SettingError> {
        let lookup = Lookup::Listener(layers, listener);
        let delay_ms = Lookup::Node(layers).number("connection.failed.authentication.delay.ms")?;
        let mut settings = ListenerSettings {
            mechanisms: mechanisms(lookup)?,
            accounts: Accounts::default(),
            bearer: None,
            kerberos: None,
            failure_delay: Duration::from_millis(delay_ms.max(0) as u64),
            message_bytes_max: lookup.number("sasl.server.max.receive.size")? as i32,
            lifetimes_ms_max: BTreeMap::new(),
        };
        for mechanism in settings.mechanisms.clone() {
            settings.add(mechanism, Lookup::Mechanism(layers, listener, mechanism), file)?;
        }
        Ok(settings)
    }

    fn add(
        &mut self,
        mechanism: Mechanism,
        lookup: Lookup<'_>,
        file: &JaasFile,
    ) -> Result<(), SettingError> {
        lookup.check_class("sasl.server.callback.handler.class", &SERVER_HANDLERS)?;
        if let lifetime_ms @ 1.. = lookup.number("connections.max.reauth.ms")? {
            self.lifetimes_ms_max.insert(mechanism, lifetime_ms);
        }
        let modules = lookup.modules(file)?;
        let of = |wanted: Kind| {
            modules
                .iter()
                .flatten()
                .filter(move |(kind, _)| *kind == wanted)
                .map(|(_, module)| module)
        };
        let missing = |what: &str| {
            SettingError::new(&lookup.jaas_key(), format!("it is not set, and {what}"))
        };
        match mechanism {
            Mechanism::Scram(_) => {}
            Mechanism::Plain if modules.is_none() => {
                return Err(missing("PLAIN has its accounts there, as user_NAME=\"PASSWORD\""));
            }
            Mechanism::Plain => {
                for (user, password) in of(Kind::Plain).flat_map(|module| module.prefixed("user_"))
                {
                    self.accounts.0.entry(user.to_owned()).or_insert_with(|| Secret::new(password));
                }
            }
            Mechanism::Bearer => self.bearer = Some(bearer(lookup, of(Kind::Bearer).next())?),
            Mechanism::Kerberos => {
                let why = format!(
                    "GSSAPI needs a Krb5LoginModule there. For other mechanisms set {MECHANISMS}"
                );
                let module = of(Kind::Kerberos).next().ok_or_else(|| missing(&why))?;
                let key = "sasl.kerberos.principal.to.local.rules";
                let rules = Rules::parse(lookup.text(key).unwrap_or("DEFAULT"));
                self.kerberos =
                    Some((identity(module), rules.map_err(|it| SettingError::new(key, it))?));
            }
        }
        Ok(())
    }
}

fn mechanisms(lookup: Lookup<'_>) -> Result<Vec<Mechanism>, SettingError> {
    let mut found = Vec::new();
    for name in split_list(lookup.text(MECHANISMS).unwrap_or_default()) {
        let mechanism = Mechanism::named(MECHANISMS, name)?;
        if !found.contains(&mechanism) {
            found.push(mechanism);
        }
    }
    match found.is_empty() {
        true => Err(SettingError::new(MECHANISMS, "it is empty, so nobody could log in")),
        false => Ok(found),
    }
}

fn bearer(lookup: Lookup<'_>, module: Option<&Module>) -> Result<BearerSettings, SettingError> {
    let url = lookup.text(KEY_SET_URL).ok_or_else(|| {
        SettingError::new(
            KEY_SET_URL,
            "it is not set, and tokens without a verified signature are never accepted",
        )
    })?;
    let expected = |claim: &str| {
        let (key, waiver) = (
            format!("sasl.oauthbearer.expected.{claim}"),
            format!("sasl.oauthbearer.allow.unverified.{claim}"),
        );
        match lookup.text(&key) {
            None if !lookup.is_true(&waiver) => Err(SettingError::new(
                &key,
                format!(
                    "it is not set, so tokens meant for others would log in. Set it, or {waiver}=true"
                ),
            )),
            value => Ok(value),
        }
    };
    let expected = Expected {
        issuer: expected("issuer")?.map(str::to_owned),
        audiences: expected("audience")?
            .map(split_list)
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .collect(),
        subject_claim: lookup.text("sasl.oauthbearer.sub.claim.name").unwrap_or("sub").to_owned(),
        skew_ms: lookup.number("sasl.oauthbearer.clock.skew.seconds")?.max(0) * 1000,
    };
    let refresh_ms = lookup.number("sasl.oauthbearer.jwks.endpoint.refresh.ms")?.max(1000);
    let refresh = Duration::from_millis(refresh_ms as u64);
    Ok(BearerSettings {
        key_set_url: url.to_owned(),
        refresh,
        expected,
        https: https_options(module),
    })
}

pub(super) fn https_options(module: Option<&Module>) -> BTreeMap<String, String> {
    let options = module.into_iter().flat_map(|module| module.prefixed("ssl."));
    options.map(|(key, value)| (format!("ssl.{key}"), value.to_owned())).cold_collect()
}

pub(super) fn identity(module: &Module) -> Identity {
    let owned = |key| module.option(key).map(str::to_owned);
    let keytab = owned("keyTab").or_else(|| owned("useKeytab").filter(|it| it.contains('/')));
    Identity {
        principal: owned("principal").filter(|it| it != "*"),
        keytab,
        ticket_cache: owned("ticketCache"),
    }
}

#[cfg(test)]
mod tests {
    use ottla_config::layers::{Origin, Setting};

    use super::*;

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

    fn of(settings: &[&str], file: &str) -> Result<ListenerSettings, String> {
        let settings = settings.iter().map(|text| text.split_once('=').unwrap());
        let settings = settings.map(|(key, value)| {
            (key.to_owned(), Setting { value: value.to_owned(), origin: Origin::CommandLine })
        });
        let (layers, file) = (Layers::new(settings.collect()), JaasFile::parse(file).unwrap());
        ListenerSettings::of(&layers, "OUT", &file).map_err(|error| error.to_string())
    }

    #[test]
    fn accounts_come_from_the_line_of_the_listener_before_any_section() {
        let users = |line: &str, file: &str| {
            let settings = of(&["sasl.enabled.mechanisms=plain", line], file).unwrap();
            Vec::from_iter(settings.accounts.0.into_keys()).concat()
        };
        let all = format!("KafkaServer {{ {PLAIN} username=x password=y user_a=1; }};");
        let own = format!("{all} out.KafkaServer {{ {PLAIN} user_b=1; }};");
        let line = format!("listener.name.out.plain.sasl.jaas.config={PLAIN} user_c=1;");
        assert_eq!(users("a=b", &all), "a");
        assert_eq!(users("a=b", &own), "b");
        assert_eq!(users(&line, &own), "c");
        assert_eq!(users(&line.replace(".out.", ".in."), &all), "a");
    }

    #[test]
    fn what_would_protect_less_than_it_says_stops_the_start() {
        let (bearer, url) =
            ("sasl.enabled.mechanisms=OAUTHBEARER", "sasl.oauthbearer.jwks.endpoint.url=file:/k");
        let issuer = "sasl.oauthbearer.expected.issuer=i";
        let scram = "sasl.enabled.mechanisms=SCRAM-SHA-512";
        for (settings, why) in [
            (&[bearer][..], "never accepted"),
            (&[bearer, url], "expected.issuer"),
            (&[bearer, url, issuer], "expected.audience"),
            (&["sasl.enabled.mechanisms=PLAIN"], "listener.name.out.plain.sasl.jaas.config"),
            (&["sasl.enabled.mechanisms=NTLM"], "NTLM"),
            (&["sasl.enabled.mechanisms="], "nobody"),
            (&[], "Krb5LoginModule"),
            (
                &[scram, "listener.name.out.scram-sha-512.sasl.jaas.config=a.Jndi required;"],
                "a.Jndi",
            ),
            (
                &[scram, "listener.name.out.scram-sha-512.sasl.server.callback.handler.class=a.B"],
                "a.B",
            ),
        ] {
            let error = of(settings, "").unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert!(
            of(&[bearer, url, issuer, "sasl.oauthbearer.allow.unverified.audience=true"], "")
                .is_ok()
        );
    }
}
