//! SCRAM (RFC 5802) as Kafka speaks it: no channel binding, and passwords as plain UTF-8. Pure.
//!
//! The server keeps keys from which the password cannot be computed, and checks a proof with three hashes. Only
//! `Hash::stretch` is slow, and its callers run it off the threads that serve sockets.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use ottla_protocol::wire::Text;
use ring::{digest, hmac, pbkdf2};

use super::{ChallengeError, LoginError, Mechanism, escape_name, split_header, unescape_name};
use crate::secret::{Secret, is_same};

/// What Kafka accepts for a credential.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;
/// A client does no more work than this for a server that it has not verified yet.
const CLIENT_ITERATIONS_MAX: u32 = 1 << 20;
/// The server keeps the first message until the second one comes.
const FIRST_BYTES_MAX: usize = 4 << 10;

/// With Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hash {
    Sha256 = 1,
    Sha512 = 2,
}

impl Hash {
    pub const ALL: [Hash; 2] = [Hash::Sha256, Hash::Sha512];

    pub fn from_code(code: i8) -> Option<Hash> {
        Hash::ALL.into_iter().find(|hash| hash.code() == code)
    }

    pub fn code(self) -> i8 {
        self as i8
    }

    /// Reads the name of a mechanism.
    pub fn parse(name: &str) -> Option<Hash> {
        match Mechanism::parse(name)? {
            Mechanism::Scram(hash) => Some(hash),
            _ => None,
        }
    }

    /// The name of its mechanism.
    pub fn name(self) -> &'static str {
        Mechanism::Scram(self).name()
    }

    /// The salted password. This takes milliseconds, on purpose.
    pub fn stretch(self, password: &[u8], salt: &[u8], iterations: u32) -> Secret {
        let algorithm = match self {
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.digest().output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        Secret::new(salted)
    }

    pub fn hmac(self, key: &[u8], data: &[u8]) -> Secret {
        Secret::new(hmac::sign(&hmac::Key::new(self.algorithm(), key), data).as_ref())
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn digest(self) -> &'static digest::Algorithm {
        self.algorithm().digest_algorithm()
    }
}

/// What a server keeps of a password.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    pub stored: Secret,
    server: Secret,
}

impl Keys {
    pub fn of_salted_password(hash: Hash, salted: &[u8]) -> Keys {
        let client = hash.hmac(salted, b"Client Key");
        let stored = Secret::new(digest::digest(hash.digest(), client.expose()).as_ref());
        Keys { stored, server: hash.hmac(salted, b"Server Key") }
    }

    pub fn of_record(record: &UserScramCredentialRecord) -> Keys {
        let (stored, server) = (&record.stored_key[..], &record.server_key[..]);
        Keys { stored: Secret::new(stored), server: Secret::new(server) }
    }
}

/// The record of a credential.
pub fn record(
    user: &str,
    hash: Hash,
    (salt, iterations): (&[u8], u32),
    salted_password: &[u8],
) -> UserScramCredentialRecord {
    let Keys { stored, server } = Keys::of_salted_password(hash, salted_password);
    UserScramCredentialRecord {
        name: Text::new(user),
        mechanism: hash.code(),
        salt: salt.to_vec().into(),
        stored_key: stored.expose().to_vec().into(),
        server_key: server.expose().to_vec().into(),
        iterations: i32::try_from(iterations).unwrap_or(i32::MAX),
    }
}

/// A new salt or nonce.
pub fn random_text(mut draw: impl FnMut() -> u64) -> String {
    base36(&[draw(), draw(), draw()].map(u64::to_be_bytes).concat())
}

/// A salt for a user that has none. It is the same each time, and only who knows `secret` can tell it from a real one.
pub fn derived_salt(secret: &Secret, hash: Hash, user: &str) -> String {
    base36(hash.hmac(secret.expose(), format!("salt,{user}").as_bytes()).expose())
}

/// 130 bits in base 36, as the salts of Kafka's tools are.
fn base36(random: &[u8]) -> String {
    let mut number = random[..17].to_vec();
    number[0] &= 3;
    let mut digits = Vec::new();
    while digits.is_empty() || number.iter().any(|byte| *byte != 0) {
        let mut carry = 0;
        for byte in &mut number {
            let value = (carry << 8) | u32::from(*byte);
            (*byte, carry) = ((value / 36) as u8, value % 36);
        }
        digits.extend(char::from_digit(carry, 36));
    }
    digits.iter().rev().collect()
}

/// The client's first message.
#[derive(Clone, Debug)]
pub struct ClientFirst {
    /// The id of a delegation token, if `is_token`.
    pub user: String,
    pub is_token: bool,
    nonce: String,
    /// The message without its header.
    bare: String,
}

impl ClientFirst {
    pub fn parse(message: &[u8]) -> Result<ClientFirst, LoginError> {
        let read = || {
            let text =
                std::str::from_utf8(message).ok().filter(|it| it.len() <= FIRST_BYTES_MAX)?;
            let (id, bare) = split_header(text)?;
            let mut fields = bare.split(',');
            let user = unescape_name(fields.next()?.strip_prefix("n=")?)?;
            let nonce = fields.next()?.strip_prefix("r=").filter(|it| is_nonce(it))?.to_owned();
            let is_token = fields.any(|field| {
                field.strip_prefix("tokenauth=").is_some_and(|it| it.eq_ignore_ascii_case("true"))
            });
            Some((id, ClientFirst { user, is_token, nonce, bare: bare.to_owned() }))
        };
        match read() {
            None => Err(LoginError::new("the message is not the first one of SCRAM")),
            Some((Some(id), first)) if id != first.user => {
                Err(LoginError::other_authorization_id(&first.user))
            }
            Some((_, first)) => Ok(first),
        }
    }

    /// `nonce` must be new and unpredictable.
    pub fn challenge(self, hash: Hash, salt: &[u8], iterations: u32, nonce: &str) -> Challenge {
        let nonce = format!("{}{nonce}", self.nonce);
        let message = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        Challenge { first: self, hash, nonce, message }
    }
}

fn is_nonce(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A server that waits for the client's proof.
#[derive(Clone, Debug)]
pub struct Challenge {
    pub first: ClientFirst,
    hash: Hash,
    /// The client's part, then the server's.
    nonce: String,
    message: String,
}

impl Challenge {
    pub fn message(&self) -> &[u8] {
        self.message.as_bytes()
    }

    /// Checks the client's second message, and returns the server's last one. Without `keys` the user is unknown,
    /// and that takes the same time.
    pub fn finish(&self, message: &[u8], keys: Option<&Keys>) -> Result<Vec<u8>, LoginError> {
        let refused = |reason| LoginError::new(reason).of_user(&self.first.user);
        let read = || {
            let (signed, proof) = std::str::from_utf8(message).ok()?.rsplit_once(",p=")?;
            let mut fields = signed.split(',');
            fields.next()?.strip_prefix("c=")?;
            Some((signed, fields.next()?.strip_prefix("r=")?, STANDARD.decode(proof).ok()?))
        };
        let (signed, nonce, proof) =
            read().ok_or_else(|| refused("the message is not the second one of SCRAM"))?;
        // librdkafka before 2.6.1 puts its own part in front once more.
        if nonce != self.nonce && nonce.strip_prefix(&self.first.nonce) != Some(&self.nonce) {
            return Err(refused("the nonce is not that of this login"));
        }
        let (hash, decoy) = (self.hash, Keys::default());
        let Keys { stored, server } = keys.unwrap_or(&decoy);
        let transcript = format!("{},{},{signed}", self.first.bare, self.message);
        let signature = hash.hmac(stored.expose(), transcript.as_bytes());
        let client_key = Secret::new(xor(&proof, signature.expose()));
        let is_right = stored.matches(digest::digest(hash.digest(), client_key.expose()).as_ref());
        match keys {
            Some(_) if is_right && proof.len() == signature.expose().len() => {
                let signature = hash.hmac(server.expose(), transcript.as_bytes());
                Ok(format!("v={}", STANDARD.encode(signature.expose())).into_bytes())
            }
            Some(_) => Err(refused("wrong password")),
            None if self.first.is_token => Err(refused("unknown or expired delegation token")),
            None => Err(refused("unknown user")),
        }
    }
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// A client that waits for the server's challenge.
#[derive(Debug)]
pub struct Client {
    hash: Hash,
    nonce: String,
    bare: String,
}

/// The server's first message.
#[derive(Debug)]
pub struct ServerFirst {
    pub salt: Vec<u8>,
    pub iterations: u32,
    nonce: String,
    message: String,
}

/// The last message that only a server with the user's keys can send.
#[derive(Debug)]
pub struct ExpectedSignature(Secret);

impl Client {
    pub fn new(hash: Hash, user: &str, is_token: bool, nonce: String) -> Client {
        let extension = if is_token { ",tokenauth=true" } else { "" };
        Client { hash, bare: format!("n={},r={nonce}{extension}", escape_name(user)), nonce }
    }

    pub fn message(&self) -> Vec<u8> {
        format!("n,,{}", self.bare).into_bytes()
    }

    pub fn on_challenge(&self, message: &[u8]) -> Result<ServerFirst, ChallengeError> {
        let read = || {
            let text = std::str::from_utf8(message).ok()?;
            let mut fields = text.split(',');
            let nonce = fields.next()?.strip_prefix("r=")?.to_owned();
            let salt = STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
            let iterations = fields.next()?.strip_prefix("i=")?.parse().ok()?;
            Some(ServerFirst { salt, iterations, nonce, message: text.to_owned() })
        };
        let first = read().ok_or(ChallengeError("the server's message is not that of SCRAM"))?;
        if first.nonce.strip_prefix(&self.nonce).is_none_or(str::is_empty) {
            return Err(ChallengeError("the server's nonce is not that of this login"));
        }
        if !(*ITERATIONS.start()..=CLIENT_ITERATIONS_MAX).contains(&first.iterations) {
            return Err(ChallengeError("the server asks for too few or too many iterations"));
        }
        Ok(first)
    }

    /// The second message, from the password as `Hash::stretch` makes it for `first`.
    pub fn prove(&self, first: &ServerFirst, salted: &Secret) -> (Vec<u8>, ExpectedSignature) {
        let hash = self.hash;
        let signed = format!("c=biws,r={}", first.nonce);
        let transcript = format!("{},{},{signed}", self.bare, first.message);
        let Keys { stored, server } = Keys::of_salted_password(hash, salted.expose());
        let signature = hash.hmac(stored.expose(), transcript.as_bytes());
        let proof = xor(hash.hmac(salted.expose(), b"Client Key").expose(), signature.expose());
        let expected = hash.hmac(server.expose(), transcript.as_bytes());
        (format!("{signed},p={}", STANDARD.encode(proof)).into_bytes(), ExpectedSignature(expected))
    }
}

impl ExpectedSignature {
    pub fn check(&self, message: &[u8]) -> Result<(), ChallengeError> {
        let first = message.split(|byte| *byte == b',').next().unwrap_or_default();
        let signature = first.strip_prefix(b"v=").and_then(|it| STANDARD.decode(it).ok());
        match signature.is_some_and(|it| is_same(&it, self.0.expose())) {
            true => Ok(()),
            false => Err(ChallengeError("the server does not know this user's keys")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: Hash = Hash::Sha256;

    /// The example of RFC 7677.
    fn example() -> (Client, Challenge, Secret) {
        let client = Client::new(HASH, "user", false, "rOprNGfwEbeRWgbNEkqO".to_owned());
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let first = ClientFirst::parse(&client.message()).unwrap();
        let challenge = first.challenge(HASH, &salt, 4096, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
        (client, challenge, HASH.stretch(b"pencil", &salt, 4096))
    }

    #[test]
    fn both_halves_give_the_messages_of_the_rfc() {
        let (client, challenge, salted) = example();
        let (proof, expected) =
            client.prove(&client.on_challenge(challenge.message()).unwrap(), &salted);
        assert!(proof.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        let keys = Keys::of_salted_password(HASH, salted.expose());
        let last = challenge.finish(&proof, Some(&keys)).unwrap();
        assert_eq!(last, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(expected.check(&last), Ok(()));
        assert!(expected.check(b"v=AAAA").is_err() && expected.check(b"").is_err());

        let other = Keys::of_salted_password(HASH, b"other");
        let said =
            |keys| challenge.finish(&proof, keys).unwrap_err().message(Mechanism::Scram(HASH));
        assert_eq!(said(Some(&other)), said(None));
        for len in 0..proof.len() {
            assert!(challenge.finish(&proof[..len], Some(&keys)).is_err(), "{len}");
        }
    }

    #[test]
    fn a_right_proof_over_another_nonce_is_refused() {
        let (client, challenge, salted) = example();
        let keys = Keys::of_salted_password(HASH, salted.expose());
        let accepts = |nonce: String| {
            let first = ServerFirst { nonce, ..client.on_challenge(challenge.message()).unwrap() };
            challenge.finish(&client.prove(&first, &salted).0, Some(&keys)).is_ok()
        };
        let (own, whole) = (&client.nonce, &challenge.nonce);
        assert!(accepts(whole.clone()) && accepts(format!("{own}{whole}")));
        let cut = whole[..whole.len() - 1].to_owned();
        for bad in [format!("{own}old"), cut, format!("{whole}x"), format!("x{whole}"), own.clone()]
        {
            assert!(!accepts(bad.clone()), "{bad}");
        }
    }

    #[test]
    fn the_first_message_names_one_user() {
        let user =
            |text: &str| ClientFirst::parse(text.as_bytes()).ok().map(|it| (it.user, it.is_token));
        assert_eq!(user("n,,n=a=2Cb=3D2C,r=x,k=v"), Some(("a,b=2C".to_owned(), false)));
        assert_eq!(user("n,a=ä,n=ä,r=x,tokenauth=true"), Some(("ä".to_owned(), true)));
        for bad in
            ["n,a=b,n=a,r=x", "y,,n=a,r=x", "p=t,,n=a,r=x", "n,,n=a=,r=x", "n,,n=,r=x", "n,,n=a,r="]
        {
            assert_eq!(user(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_client_refuses_a_weak_or_foreign_challenge() {
        let client = Client::new(HASH, "a", false, "own".to_owned());
        assert!(client.on_challenge(b"r=ownx,s=AAAA,i=4096").is_ok());
        for bad in [
            "r=ownx,s=AAAA,i=1",
            "r=ownx,s=AAAA,i=999999999",
            "r=own,s=AAAA,i=4096",
            "r=x,s=AAAA,i=4096",
        ] {
            assert!(client.on_challenge(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_salt_of_an_unknown_user_is_stable_and_looks_real() {
        let salt = |secret, user| derived_salt(&Secret::new(secret), HASH, user);
        assert_eq!(salt("s", "a"), salt("s", "a"));
        assert!(salt("s", "a") != salt("s", "b") && salt("s", "a") != salt("t", "a"));
        assert_eq!(base36(&[0xff; 17]), "1omfro7zwmumr3umxudzyj6scf");
    }
}
