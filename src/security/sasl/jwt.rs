//! JSON Web Tokens (RFC 7519) and the key sets that verify them (RFC 7517). Pure.
//!
//! Only signatures by public keys count: `none` and the HMAC algorithms match no key. No claim is read before the
//! signature was verified, and no error shows a part of a token.
//!
//! The crate `jsonwebtoken` would refuse tokens that Kafka accepts, because it has no ES512.

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::{Map, Value};

use super::LoginError;
use crate::principal::Principal;
use crate::secret::Secret;
use crate::signature::is_es512;

/// Writes no padding, and reads it if it is there.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// The header is decoded before anything is verified, and JSON in memory is many times its text.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// A token without a key id is tried with so many keys.
const KEYS_TRIED_MAX: usize = 16;

type Object = Map<String, Value>;

#[derive(Clone, Debug, Default)]
pub struct KeySet {
    keys: Vec<Key>,
    /// The ids of the keys that verify nothing here.
    pub unusable: Vec<String>,
}

#[derive(Clone, Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// The name of a curve, and a point on it.
    Curve(String, Vec<u8>),
}

impl KeySet {
    /// Keys of other kinds or for other uses are left out.
    pub fn parse(json: &str) -> Result<KeySet, &'static str> {
        let set: Object = serde_json::from_str(json).map_err(|_| "it is not a JSON object")?;
        let keys = set.get("keys").and_then(Value::as_array).ok_or("it has no list \"keys\"")?;

        let mut set = KeySet::default();
        for key in keys.iter().filter_map(Value::as_object) {
            match Key::parse(key) {
                Some(key) => set.keys.push(key),
                None => set.unusable.push(text(key, "kid").unwrap_or("(no id)").to_owned()),
            }
        }
        Ok(set)
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether it has the key that `token` names.
    pub fn has_key_of(&self, token: &Jwt) -> bool {
        self.candidates(token).next().is_some()
    }

    fn candidates<'a>(&'a self, token: &'a Jwt) -> impl Iterator<Item = &'a Key> {
        self.keys.iter().filter(|key| token.key_id.is_none() || key.id == token.key_id)
    }
}

impl Key {
    fn parse(key: &Object) -> Option<Key> {
        let bytes = |name| BASE64.decode(text(key, name)?.replace('+', "-").replace('/', "_")).ok();
        // Java writes a sign byte, or drops leading zeros.
        let number =
            |name| Some(bytes(name)?.into_iter().skip_while(|it| *it == 0).collect::<Vec<_>>());
        let padded = |name, len: usize| {
            let number = number(name)?;
            Some([vec![0; len.checked_sub(number.len())?], number].concat())
        };
        let point = |len| Some([vec![4], padded("x", len)?, padded("y", len)?].concat());
        let material = match (text(key, "kty")?, text(key, "crv")) {
            ("RSA", _) => {
                Material::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? })
            }
            ("EC", Some(curve @ "P-256")) => Material::Curve(curve.to_owned(), point(32)?),
            ("EC", Some(curve @ "P-384")) => Material::Curve(curve.to_owned(), point(48)?),
            ("EC", Some(curve @ "P-521")) => Material::Curve(curve.to_owned(), point(66)?),
            ("OKP", Some(curve @ "Ed25519")) => Material::Curve(curve.to_owned(), bytes("x")?),
            _ => return None,
        };
        let owned = |name| text(key, name).map(str::to_owned);
        let is_for_signatures = text(key, "use").is_none_or(|used| used == "sig")
            && (!key.contains_key("key_ops") || texts(key, "key_ops").contains(&"verify"));
        is_for_signatures.then(|| Key { id: owned("kid"), algorithm: owned("alg"), material })
    }

    fn has_signed(&self, token: &Jwt) -> bool {
        if self.algorithm.as_ref().is_some_and(|own| *own != token.algorithm) {
            return false;
        }
        let signed = token.signed.expose();
        match &self.material {
            Material::Rsa(key) => {
                let parameters = match token.algorithm.as_str() {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, signed, token.signature.expose()).is_ok()
            }
            Material::Curve(curve, point) => {
                let algorithm: &dyn VerificationAlgorithm = match (&**curve, &*token.algorithm) {
                    ("P-256", "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
                    ("P-384", "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
                    ("P-521", "ES512") => return is_es512(point, signed, token.signature.expose()),
                    ("Ed25519", "EdDSA") => &signature::ED25519,
                    _ => return false,
                };
                let key = UnparsedPublicKey::new(algorithm, point);
                key.verify(signed, token.signature.expose()).is_ok()
            }
        }
    }
}

/// What the claims of a token must say.
#[derive(Clone, Debug)]
pub struct Expected {
    /// `None`: any.
    pub issuer: Option<String>,
    /// One of them. Empty: any.
    pub audiences: Vec<String>,
    /// The claim that names the user.
    pub subject_claim: String,
    pub skew_ms: i64,
}

/// Who a valid token names, and until when, in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub principal: Principal,
    pub end_ms: i64,
}

/// A token that is not verified yet.
#[derive(Debug)]
pub struct Jwt {
    algorithm: String,
    key_id: Option<String>,
    /// The header, a dot, and the claims.
    signed: Secret,
    signature: Secret,
}

impl Jwt {
    pub fn parse(token: &str) -> Result<Jwt, LoginError> {
        let read = || {
            let (signed, signature) = token.rsplit_once('.')?;
            let (header, _) = signed.split_once('.').filter(|it| it.0.len() <= HEADER_BYTES_MAX)?;
            // A critical extension is one that must be understood.
            let header = object(header).filter(|header| !header.contains_key("crit"))?;
            Some(Jwt {
                algorithm: text(&header, "alg")?.to_owned(),
                key_id: text(&header, "kid").map(str::to_owned),
                signed: Secret::new(signed),
                signature: Secret::new(BASE64.decode(signature).ok()?),
            })
        };
        read().ok_or_else(|| LoginError::new("the token is not a JWT"))
    }

    /// Takes up to a millisecond.
    pub fn verify(
        &self,
        keys: &KeySet,
        expected: &Expected,
        now_ms: i64,
    ) -> Result<Verified, LoginError> {
        if !keys.has_key_of(self) {
            return Err(LoginError::new("the key of the token is not in the key set"));
        }
        if !keys.candidates(self).take(KEYS_TRIED_MAX).any(|key| key.has_signed(self)) {
            return Err(LoginError::new("the token has no valid signature"));
        }
        self.check_claims(expected, now_ms)
    }

    fn claims(&self) -> Option<Object> {
        object(self.signed.expose_text().split_once('.')?.1)
    }

    fn check_claims(&self, expected: &Expected, now_ms: i64) -> Result<Verified, LoginError> {
        let claims = self.claims().ok_or_else(|| LoginError::new("the token is not a JWT"))?;
        let user =
            text(&claims, &expected.subject_claim).map(str::trim).filter(|it| !it.is_empty());
        let user = user.ok_or_else(|| {
            LoginError::new(format!("the token has no claim {}", expected.subject_claim))
        })?;
        let refused = |reason| Err(LoginError::new(reason).of_user(user));
        let Some(end_ms) = time_ms(&claims, "exp") else { return refused("the token has no exp") };
        if end_ms.saturating_add(expected.skew_ms) <= now_ms {
            return refused("the token has expired");
        }
        if time_ms(&claims, "iat").is_none() {
            return refused("the token has no iat");
        }
        let has_begun = |at: i64| at <= now_ms.saturating_add(expected.skew_ms);
        if claims.contains_key("nbf") && !time_ms(&claims, "nbf").is_some_and(has_begun) {
            return refused("the token is not valid yet");
        }
        if expected.issuer.as_ref().is_some_and(|issuer| text(&claims, "iss") != Some(issuer)) {
            return refused("the token is not of the expected issuer");
        }
        let audiences = texts(&claims, "aud");
        let is_meant = expected.audiences.iter().any(|ours| audiences.contains(&ours.as_str()));
        if !is_meant && !expected.audiences.is_empty() {
            return refused("the token is not for an expected audience");
        }
        Ok(Verified { principal: Principal::user(user), end_ms })
    }
}

/// When a token says that it ends. For its holder, who need not verify it.
pub fn claimed_end_ms(token: &str) -> Option<i64> {
    time_ms(&Jwt::parse(token).ok()?.claims()?, "exp")
}

fn object(part: &str) -> Option<Object> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

fn text<'a>(object: &'a Object, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}

/// One text, or a list of them.
fn texts<'a>(object: &'a Object, name: &str) -> Vec<&'a str> {
    match object.get(name) {
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    }
}

fn time_ms(claims: &Object, name: &str) -> Option<i64> {
    Some((claims.get(name)?.as_f64()? * 1000.0) as i64)
}

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn claims() -> Value {
        json!({"sub": "alice", "iss": "idp", "aud": ["x", "kafka"], "iat": 900, "exp": 2000})
    }

    fn token(seed: u8, header: &Value, claims: &Value) -> String {
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{signed}.{}", BASE64.encode(pair(seed).sign(signed.as_bytes())))
    }

    fn verify(token: &str) -> Result<Verified, LoginError> {
        let x = BASE64.encode(pair(1).public_key());
        let keys = json!({"keys": [{"kty": "oct", "k": "AA"}, {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x}]});
        let expected = Expected {
            issuer: Some("idp".to_owned()),
            audiences: vec!["kafka".to_owned()],
            subject_claim: "sub".to_owned(),
            skew_ms: 30_000,
        };
        Jwt::parse(token)?.verify(&KeySet::parse(&keys.to_string()).unwrap(), &expected, NOW_MS)
    }

    #[test]
    fn only_a_signature_by_a_key_of_the_set_counts() {
        let header = json!({"alg": "EdDSA", "kid": "k"});
        let good = token(1, &header, &claims());
        assert_eq!(
            verify(&good),
            Ok(Verified { principal: Principal::user("alice"), end_ms: 2_000_000 })
        );
        assert!((0..good.len()).all(|len| verify(&good[..len]).is_err()));
        assert!(verify(&token(2, &header, &claims())).is_err());
        for header in [
            json!({"alg": "none", "kid": "k"}),
            json!({"alg": "HS256"}),
            json!({"alg": "EdDSA", "kid": "other"}),
            json!({"alg": "EdDSA", "kid": "k", "crit": ["x"]}),
        ] {
            assert!(verify(&token(1, &header, &claims())).is_err(), "{header}");
        }
        let (signed, _) = good.rsplit_once('.').unwrap();
        assert!(verify(&format!("{signed}.")).is_err());
    }

    #[test]
    fn each_claim_is_checked() {
        let with = |name: &str, value: Value| {
            let mut claims = claims();
            claims[name] = value;
            verify(&token(1, &json!({"alg": "EdDSA"}), &claims)).is_ok()
        };
        assert!(with("aud", json!("kafka")) && with("exp", json!(971)) && with("nbf", json!(1030)));
        for name in ["sub", "iss", "aud", "iat", "exp"] {
            assert!(!with(name, Value::Null), "{name}");
        }
        assert!(!with("exp", json!(970)) && !with("nbf", json!(1031)) && !with("nbf", json!("0")));
        assert!(
            !with("iss", json!("idp2")) && !with("aud", json!(["x"])) && !with("sub", json!(" "))
        );
    }
}
