//! Checks the messages of logins against the accounts of a node, and ends the sessions of deleted users.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_broker::Broker;
use ottla_broker::peers::turns::Turns;
use ottla_client::security::checksum_of;
use ottla_metadata::credentials::{CredentialId, Credentials};
use ottla_security::principal::Principal;
use ottla_security::sasl::bearer::{self, Offer};
use ottla_security::sasl::delegation::{self, TokenSettings};
use ottla_security::sasl::scram::{self, Challenge, ClientFirst, Hash, ITERATIONS, Keys};
use ottla_security::sasl::settings::ListenerSettings;
use ottla_security::sasl::{LoginError, Mechanism, NO_KERBEROS, SettingError, kerberos};
use ottla_security::secret::Secret;
use tracing::warn;

use super::key_set::TokenVerifier;
use crate::listener::shutdown::Shutdown;

#[derive(Default)]
pub struct Logins {
    listeners: BTreeMap<String, Arc<ListenerLogins>>,
    tokens: Option<TokenSettings>,
    /// Makes the salts of unknown users while there is no user at all.
    decoy: Secret,
    /// Deriving the keys of a delegation token takes milliseconds.
    token_keys: Mutex<BTreeMap<(Arc<str>, Hash), Keys>>,
    sessions: Arc<Mutex<Sessions>>,
    pub(crate) jaas_file: Option<JaasVersion>,
}

/// The JAAS file as the start has read it.
pub(crate) struct JaasVersion {
    pub path: String,
    pub checksum: Option<u32>,
}

pub(crate) struct ListenerLogins {
    pub settings: ListenerSettings,
    verifier: Option<TokenVerifier>,
}

#[derive(Default)]
struct Sessions {
    next: u64,
    open: BTreeMap<u64, (CredentialId, Shutdown)>,
}

/// Set when the credential of a connection is deleted.
pub(crate) struct Revocation {
    pub signal: Shutdown,
    number: u64,
    sessions: Arc<Mutex<Sessions>>,
}

/// Where a login stands between two messages.
pub(crate) enum Exchange {
    Begun(Mechanism),
    Scram(Hash, Box<Challenge>),
    /// The client has been told that its token is invalid, and must acknowledge that.
    BearerRefused(LoginError),
    Kerberos(kerberos::Server),
}

pub(crate) enum Step {
    Challenge(Vec<u8>, Exchange),
    Done(Vec<u8>, LoggedIn),
}

pub(crate) struct LoggedIn {
    pub principal: Principal,
    /// When its token ends, in milliseconds since 1970.
    pub end_ms: Option<i64>,
    pub credential: Option<CredentialId>,
}

impl ListenerLogins {
    pub async fn open(
        env: &DynEnv,
        settings: ListenerSettings,
    ) -> Result<ListenerLogins, SettingError> {
        if let Some((identity, _)) = settings.kerberos.clone() {
            let failed = |problem: String| SettingError::new("GSSAPI", problem);
            let library = env.kerberos().ok_or_else(|| failed(NO_KERBEROS.to_owned()))?;
            let accepting = env.offload(move || library.accept(&identity).map(drop)).await;
            accepting.map_err(|error| failed(error.to_string()))?;
        }
        let verifier = match settings.bearer.clone() {
            Some(bearer) => Some(TokenVerifier::open(env, bearer).await?),
            None => None,
        };
        Ok(ListenerLogins { settings, verifier })
    }
}

impl Logins {
    pub(crate) fn new(
        env: &DynEnv,
        listeners: BTreeMap<String, Arc<ListenerLogins>>,
        tokens: Option<TokenSettings>,
    ) -> Logins {
        let decoy =
            (!listeners.is_empty()).then(|| Secret::new(scram::random_text(|| env.random_u64())));
        Logins { listeners, tokens, decoy: decoy.unwrap_or_default(), ..Logins::default() }
    }

    /// `None` if the listener has no SASL.
    pub(crate) fn of_listener(&self, name: &str) -> Option<&ListenerLogins> {
        self.listeners.get(name).map(|logins| &**logins)
    }

    pub(crate) fn start_tasks(self: &Arc<Self>, broker: &Broker) {
        let env = broker.env();
        for listener in self.listeners.values().filter(|it| it.verifier.is_some()).cloned() {
            let own = env.clone();
            broker.track_task(env.spawn("key-set", async move {
                listener
                    .verifier
                    .as_ref()
                    .expect("only these are taken")
                    .refresh_periodically(&own)
                    .await;
            }));
        }
        if self.listeners.is_empty() {
            return;
        }
        let (logins, mut credentials) = (self.clone(), broker.controller().credentials().clone());
        broker.track_task(env.spawn("revocations", async move {
            while credentials.changed().await.is_ok() {
                let newest = credentials.borrow_and_update().clone();
                lock(&logins.token_keys).retain(|(id, _), _| newest.tokens.contains_key(id));
                let sessions = lock(&logins.sessions);
                let revoked = sessions.open.values().filter(|(id, _)| !newest.contains(id));
                revoked.for_each(|(_, signal)| signal.set());
            }
        }));
    }

    /// Reads the key sets again. Returns whether logins now follow all their files.
    pub(crate) async fn reload(&self, env: &DynEnv) -> bool {
        let mut is_complete = true;
        for listener in self.listeners.values() {
            if let Some(verifier) = &listener.verifier {
                is_complete &= verifier.reload(env).await;
            }
        }

        if let Some(JaasVersion { path, checksum }) = &self.jaas_file
            && checksum_of(env, path).await != *checksum
        {
            warn!(path, "this change of the JAAS file needs a restart");
            is_complete = false;
        }
        is_complete
    }

    pub(crate) fn watch(&self, broker: &Broker, credential: CredentialId) -> Revocation {
        let (mut sessions, signal) = (lock(&self.sessions), Shutdown::default());
        // It may have been deleted since the login was checked.
        if !broker.controller().credentials().borrow().contains(&credential) {
            signal.set();
        }
        let number = sessions.next;
        sessions.next += 1;
        sessions.open.insert(number, (credential, signal.clone()));
        Revocation { signal, number, sessions: self.sessions.clone() }
    }

    /// Takes the client's next message.
    pub(crate) async fn step(
        &self,
        (broker, listener): (&Broker, &ListenerLogins),
        host: IpAddr,
        exchange: Exchange,
        message: &[u8],
    ) -> Result<Step, LoginError> {
        let env = broker.env();
        let turns = &broker.login_turns(host);
        let credentials = || broker.controller().credentials().borrow().clone();
        match exchange {
            Exchange::Begun(Mechanism::Plain) => {
                Ok(done(listener.settings.accounts.check_message(message)?, None))
            }
            Exchange::Begun(Mechanism::Scram(hash)) => {
                let first = ClientFirst::parse(message)?;
                let (salt, iterations) = self.salt(&credentials(), &first, hash);
                let nonce = scram::random_text(|| env.random_u64());
                let challenge = Box::new(first.challenge(hash, &salt, iterations, &nonce));
                Ok(Step::Challenge(challenge.message().to_vec(), Exchange::Scram(hash, challenge)))
            }
            Exchange::Scram(hash, challenge) => {
                let account = self.account(turns, &credentials(), &challenge.first, hash).await;
                let last = challenge.finish(message, account.as_ref().map(|(keys, _)| keys))?;
                Ok(Step::Done(last, account.expect("no proof is right without keys").1))
            }
            Exchange::Begun(Mechanism::Bearer) => {
                let offer = Offer::parse(message)?;
                let verifier =
                    listener.verifier.as_ref().expect("a listener with the mechanism has one");
                match verifier.verify(turns, offer.token.expose_text()).await {
                    Ok(token) => {
                        offer.check_authorization_id(&token.principal)?;
                        Ok(done(token.principal, Some(token.end_ms)))
                    }
                    Err(error) => Ok(Step::Challenge(
                        bearer::INVALID_TOKEN.into(),
                        Exchange::BearerRefused(error),
                    )),
                }
            }
            Exchange::BearerRefused(error) => Err(error.with_message(bearer::INVALID_TOKEN)),
            Exchange::Begun(Mechanism::Kerberos) => {
                step_kerberos(turns, listener, None, message).await
            }
            Exchange::Kerberos(server) => {
                step_kerberos(turns, listener, Some(server), message).await
            }
        }
    }

    /// An unknown user gets a salt that is the same on every node and at every attempt, as a real one is.
    fn salt(&self, credentials: &Credentials, first: &ClientFirst, hash: Hash) -> (Vec<u8>, u32) {
        if let Some(known) = credentials.of_user(&first.user, hash).filter(|_| !first.is_token) {
            return (known.salt.to_vec(), known.iterations as u32);
        }
        let model = credentials.scram.values().next();
        let (secret, iterations) = match (&self.tokens, model) {
            (Some(tokens), _) if first.is_token => (tokens.secret.clone(), *ITERATIONS.start()),
            (_, Some(model)) => (Keys::of_record(model).stored, model.iterations as u32),
            (_, None) => (self.decoy.clone(), *ITERATIONS.start()),
        };
        (scram::derived_salt(&secret, hash, &first.user).into_bytes(), iterations)
    }

    async fn account(
        &self,
        turns: &Turns<'_>,
        credentials: &Credentials,
        first: &ClientFirst,
        hash: Hash,
    ) -> Option<(Keys, LoggedIn)> {
        let name: Arc<str> = first.user.as_str().into();
        if !first.is_token {
            let keys = Keys::of_record(credentials.of_user(&name, hash)?);
            let (principal, credential) =
                (Principal::user(&name), Some(CredentialId::Scram(name, hash)));
            return Some((keys, LoggedIn { principal, end_ms: None, credential }));
        }
        let (settings, token) = (self.tokens.as_ref()?, credentials.tokens.get(&name)?);
        let end_ms = Some(delegation::end_ms(token))
            .filter(|end_ms| *end_ms > turns.env.clock().wall_ms())?;
        let kept = lock(&self.token_keys).get(&(name.clone(), hash)).cloned();
        let keys = match kept {
            Some(keys) => keys,
            None => {
                let (password, (salt, iterations)) =
                    (settings.password(&name), self.salt(credentials, first, hash));
                let salted =
                    turns.run(move || hash.stretch(password.expose(), &salt, iterations)).await;
                let keys = Keys::of_salted_password(hash, salted.expose());
                lock(&self.token_keys).insert((name.clone(), hash), keys.clone());
                keys
            }
        };
        let principal = delegation::principal(&token.owner).by_token();
        Some((
            keys,
            LoggedIn {
                principal,
                end_ms: Some(end_ms),
                credential: Some(CredentialId::Token(name)),
            },
        ))
    }
}

fn done(principal: Principal, end_ms: Option<i64>) -> Step {
    Step::Done(Vec::new(), LoggedIn { principal, end_ms, credential: None })
}

async fn step_kerberos(
    turns: &Turns<'_>,
    listener: &ListenerLogins,
    server: Option<kerberos::Server>,
    message: &[u8],
) -> Result<Step, LoginError> {
    let (identity, rules) =
        listener.settings.kerberos.clone().expect("a listener with the mechanism has them");
    let (library, message) =
        (turns.env.kerberos().expect("it was checked at the start"), message.to_vec());
    let step = move || {
        let server =
            server.map_or_else(|| library.accept(&identity).map(kerberos::Server::new), Ok);
        let mut server = server.map_err(|error| LoginError::new(error.to_string()))?;
        Ok(match server.step(&message, &rules)? {
            kerberos::Step::Challenge(token) => Step::Challenge(token, Exchange::Kerberos(server)),
            kerberos::Step::Done(principal) => done(principal, None),
        })
    };
    turns.run(step).await
}

impl Revocation {
    /// After a renewal, the connection still waits for the signal of its first login.
    pub fn share_signal(&mut self, first: &Revocation) {
        let mut sessions = lock(&self.sessions);
        if self.signal.is_set() {
            first.signal.set();
        }
        self.signal = first.signal.clone();
        sessions.open.get_mut(&self.number).expect("it is there until it is dropped").1 =
            first.signal.clone();
    }
}

impl Drop for Revocation {
    fn drop(&mut self) {
        lock(&self.sessions).open.remove(&self.number);
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("nothing panics while it holds it")
}
