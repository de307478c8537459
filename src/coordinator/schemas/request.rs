//! Reads the path, the query and the body of a call.

use std::sync::Arc;

use ottla_schema::content::{Content, Guid, SchemaKey};
use ottla_schema::model::{Form, IMPORTS_MAX, quoted};
use ottla_schema::rest::{Body, Call, Error, Method, code};
use percent_encoding::percent_decode_str;

use super::record::Scope;
use super::settings::{Config, Mode};

const VERSION: &str =
    concat!(r#"{"version":""#, env!("CARGO_PKG_VERSION"), r#"","commitId":"unknown"}"#);
const SUBJECT_BYTES_MAX: usize = 1000;
/// What Confluent's registry has, and this one does not, by the first segment of its paths.
const LEFT_OUT: [(&str, &str); 4] = [
    ("associations", "associations"),
    ("contexts", "contexts"),
    ("dek-registry", "encryption keys"),
    ("exporters", "exporters"),
];

pub enum Route {
    /// The same in every registry.
    Constant(&'static str),
    /// Each node knows the id of its cluster.
    ClusterId,
    Request(Request),
}

pub enum Request {
    Read(Read),
    Submit(Submission),
    Change(Change),
}

pub enum Read {
    /// Confluent's registry does not have it.
    Problems {
        lists_gaps: bool,
    },
    Subjects(Listing),
    Entries {
        listing: Listing,
        latest_only: bool,
    },
    Versions {
        subject: Arc<str>,
        listing: Listing,
    },
    Version {
        subject: Arc<str>,
        number: Number,
        shown: Shown,
        view: View,
    },
    /// The latest version whose metadata has all these properties.
    VersionWith {
        subject: Arc<str>,
        properties: Vec<(String, String)>,
        shown: Shown,
        view: View,
    },
    Referrers {
        subject: Arc<str>,
        number: Number,
        listing: Listing,
    },
    Schema {
        key: SchemaKey,
        view: View,
        with_max_id: bool,
    },
    SubjectsOfSchema {
        key: SchemaKey,
        listing: Listing,
    },
    VersionsOfSchema {
        key: SchemaKey,
        listing: Listing,
    },
    IdsOfSchema {
        key: SchemaKey,
    },
    Config {
        scope: Scope,
        or_global: bool,
    },
    Mode {
        scope: Scope,
        or_global: bool,
    },
}

#[derive(Clone)]
pub struct Submission {
    pub subject: Arc<str>,
    pub content: Arc<Content>,
    pub omitted: Omitted,
    pub normalize: bool,
    pub view: View,
    pub purpose: Purpose,
}

/// What a request leaves to the latest version. One that sends an empty object wants none.
#[derive(Clone, Copy)]
pub struct Omitted {
    pub metadata: bool,
    pub rule_set: bool,
}

#[derive(Clone, Copy)]
pub enum Purpose {
    Register(Numbers),
    LookUp(Shown),
    /// Without a number, the level says against which versions.
    Check {
        against: Option<Number>,
        is_verbose: bool,
    },
}

/// What an import keeps of another registry.
#[derive(Clone, Copy)]
pub struct Numbers {
    pub id: Option<i32>,
    pub version: Option<i32>,
    pub guid: Option<Guid>,
    /// A request that says this wants the version written once, so it undoes no deletion here.
    pub is_deleted: Option<bool>,
}

pub enum Change {
    DeleteSubject { subject: Arc<str>, is_permanent: bool },
    DeleteVersion { subject: Arc<str>, number: Number, is_permanent: bool },
    SetConfig { scope: Scope, config: Config },
    DeleteConfig { scope: Scope },
    SetMode { scope: Scope, mode: Mode, is_forced: bool, skips_ids: bool },
    DeleteMode { scope: Scope },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Number {
    Latest,
    Exactly(i32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    Live,
    All,
    Deleted,
}

pub struct Listing {
    pub prefix: String,
    pub shown: Shown,
    pub offset: usize,
    pub limit: usize,
}

/// How a response shows a schema.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct View {
    /// `None`: as it is stored.
    pub form: Option<Form>,
    /// Only its text.
    pub is_bare: bool,
}

impl Request {
    /// Whether a second attempt could have another effect than the first.
    pub fn may_change(&self) -> bool {
        match self {
            Request::Read(_) => false,
            Request::Submit(submission) => matches!(submission.purpose, Purpose::Register(_)),
            Request::Change(_) => true,
        }
    }
}

impl Shown {
    pub fn includes(self, is_deleted: bool) -> bool {
        self == Shown::All || is_deleted == (self == Shown::Deleted)
    }
}

struct Parts<'a> {
    call: &'a Call,
    query: Vec<(String, String)>,
}

pub fn route(call: &Call) -> Result<Route, Error> {
    let (path, query) = call.target.split_once('?').unwrap_or((&call.target, ""));
    // A subject may have an escaped slash.
    let decode = |segment| percent_decode_str(segment).decode_utf8();
    let segments: Result<Vec<_>, _> =
        path.split('/').filter(|segment| !segment.is_empty()).map(decode).collect();
    let segments = segments.map_err(|_| Error::new(code::BAD_REQUEST, "the path is not UTF-8"))?;
    let segments = Vec::from_iter(segments.iter().map(|segment| &**segment));

    let query = serde_urlencoded::from_str(query)
        .map_err(|error| Error::new(code::BAD_REQUEST, format!("the query is invalid: {error}")))?;
    let parts = Parts { call, query };
    let segments = segments.strip_prefix(&["contexts", "."]).unwrap_or(&segments);

    let request = match (call.method, segments) {
        (Method::Get | Method::Post, []) => return Ok(Route::Constant("{}")),
        (Method::Get, ["contexts"]) => return Ok(Route::Constant(r#"["."]"#)),
        (Method::Get, ["schemas", "types"]) => {
            return Ok(Route::Constant(r#"["JSON","PROTOBUF","AVRO"]"#));
        }
        (Method::Get, ["v1", "metadata", "id"]) => return Ok(Route::ClusterId),
        (Method::Get, ["v1", "metadata", "version"]) => return Ok(Route::Constant(VERSION)),
        (Method::Get, _) => parts.read(segments)?.map(Request::Read),
        (Method::Post, _) => parts.submission(segments)?.map(Request::Submit),
        (Method::Put | Method::Delete, _) => parts.change(segments)?.map(Request::Change),
    };
    request.map(Route::Request).ok_or_else(|| no_route(call.method, segments))
}

fn no_route(method: Method, segments: &[&str]) -> Error {
    let message = match LEFT_OUT.iter().find(|(first, _)| segments.first() == Some(first)) {
        Some((_, feature)) => format!("{feature} are not supported by this registry"),
        None => format!(
            "the registry has no {} {}",
            method.name(),
            quoted(&format!("/{}", segments.join("/")))
        ),
    };
    Error::new(code::NO_ROUTE, message)
}

impl Parts<'_> {
    fn read(&self, segments: &[&str]) -> Result<Option<Read>, Error> {
        Ok(Some(match *segments {
            ["problems"] => Read::Problems { lists_gaps: !self.flag("skipValidation")? },
            ["subjects"] => Read::Subjects(self.listing()?),
            ["schemas"] => {
                Read::Entries { listing: self.listing()?, latest_only: self.flag("latestOnly")? }
            }
            ["subjects", name, "versions"] => {
                Read::Versions { subject: subject(name)?, listing: self.listing()? }
            }
            ["subjects", name, "metadata"] => Read::VersionWith {
                subject: subject(name)?,
                properties: self.properties()?,
                shown: self.shown()?,
                view: self.view(),
            },
            ["subjects", name, "versions", version, "referencedby"] => Read::Referrers {
                subject: subject(name)?,
                number: number(version)?,
                listing: self.listing()?,
            },
            ["subjects", name, "versions", version, ref rest @ ..]
                if matches!(rest, [] | ["schema"]) =>
            {
                let view = View { is_bare: !rest.is_empty(), ..self.view() };
                Read::Version {
                    subject: subject(name)?,
                    number: number(version)?,
                    shown: self.shown()?,
                    view,
                }
            }
            ["schemas", kind @ ("ids" | "guids"), text, ref rest @ ..] => {
                let key = schema_key(kind, text)?;
                match rest {
                    [] | ["schema"] => {
                        let view = View { is_bare: !rest.is_empty(), ..self.view() };
                        Read::Schema { key, view, with_max_id: self.flag("fetchMaxId")? }
                    }
                    ["ids"] if kind == "guids" => Read::IdsOfSchema { key },
                    ["subjects"] => Read::SubjectsOfSchema { key, listing: self.listing()? },
                    ["versions"] => Read::VersionsOfSchema { key, listing: self.listing()? },
                    _ => return Ok(None),
                }
            }
            ["config", ref name @ ..] if name.len() <= 1 => {
                Read::Config { scope: scope(name)?, or_global: self.flag("defaultToGlobal")? }
            }
            ["mode", ref name @ ..] if name.len() <= 1 => {
                Read::Mode { scope: scope(name)?, or_global: self.flag("defaultToGlobal")? }
            }
            _ => return Ok(None),
        }))
    }

    fn submission(&self, segments: &[&str]) -> Result<Option<Submission>, Error> {
        let (["subjects", name]
        | ["subjects", name, "versions"]
        | ["compatibility", "subjects", name, "versions"]
        | ["compatibility", "subjects", name, "versions", _]) = *segments
        else {
            return Ok(None);
        };

        let body = Body::parse(&self.call.body)?;
        let purpose = match *segments {
            ["subjects", _] => Purpose::LookUp(self.shown()?),
            ["subjects", ..] => Purpose::Register(Numbers {
                id: body.number("id")?.filter(|id| *id > 0),
                version: body.number("version")?.filter(|version| *version > 0),
                guid: body.text("guid")?.and_then(Guid::parse),
                is_deleted: body.flag("deleted")?,
            }),
            _ => {
                let against = segments.get(4).map(|text| number(text)).transpose()?;
                Purpose::Check { against, is_verbose: self.flag("verbose")? }
            }
        };

        let mut content = body.content()?;
        if content.references.len() > IMPORTS_MAX {
            let message = format!("Invalid schema: it has more than {IMPORTS_MAX} references");
            return Err(Error::new(code::INVALID_SCHEMA, message));
        }
        for reference in &mut content.references {
            reference.subject = subject(&reference.subject)?.to_string();
        }

        let normalize = self.flag("normalize")?;
        Ok(Some(Submission {
            subject: subject(name)?,
            content: Arc::new(content),
            omitted: Omitted { metadata: !body.has("metadata"), rule_set: !body.has("ruleSet") },
            normalize,
            view: self.view(),
            purpose,
        }))
    }

    fn change(&self, segments: &[&str]) -> Result<Option<Change>, Error> {
        let body = || Body::parse(&self.call.body);
        Ok(Some(match (self.call.method, segments) {
            (Method::Delete, ["subjects", name]) => Change::DeleteSubject {
                subject: subject(name)?,
                is_permanent: self.flag("permanent")?,
            },
            (Method::Delete, ["subjects", name, "versions", version]) => Change::DeleteVersion {
                subject: subject(name)?,
                number: number(version)?,
                is_permanent: self.flag("permanent")?,
            },
            (_, [_, _, _, ..]) => return Ok(None),
            (Method::Put, ["config", name @ ..]) => {
                Change::SetConfig { scope: scope(name)?, config: Config::of_request(&body()?)? }
            }
            (Method::Delete, ["config", name @ ..]) => Change::DeleteConfig { scope: scope(name)? },
            (Method::Put, ["mode", name @ ..]) => Change::SetMode {
                scope: scope(name)?,
                mode: Mode::parse(&body()?)?,
                is_forced: self.flag("force")?,
                skips_ids: name.is_empty() && self.flag("skipIds")?,
            },
            (Method::Delete, ["mode", name @ ..]) => Change::DeleteMode { scope: scope(name)? },
            _ => return Ok(None),
        }))
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.query.iter().find(|(own, _)| own == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// The first `key` goes with the first `value`, and so on.
    fn properties(&self) -> Result<Vec<(String, String)>, Error> {
        let all = |name: &'static str| {
            self.query.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.clone())
        };
        if all("key").count() != all("value").count() {
            return Err(Error::new(code::BAD_REQUEST, "the query needs one value for each key"));
        }
        Ok(all("key").zip(all("value")).collect())
    }

    /// Python writes `False`.
    fn flag(&self, name: &str) -> Result<bool, Error> {
        match self.parameter(name).map(str::to_ascii_lowercase).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1") => Ok(true),
            Some(_) => Err(Error::new(code::BAD_REQUEST, format!("{name} must be true or false"))),
        }
    }

    /// `None` also for a negative one.
    fn count(&self, name: &str) -> Result<Option<usize>, Error> {
        let number = self.parameter(name).map(str::parse::<i64>).transpose();
        let number = number
            .map_err(|_| Error::new(code::BAD_REQUEST, format!("{name} must be an integer")))?;
        Ok(number.and_then(|number| number.try_into().ok()))
    }

    fn shown(&self) -> Result<Shown, Error> {
        Ok(match (self.flag("deletedOnly")?, self.flag("deleted")?) {
            (true, _) => Shown::Deleted,
            (false, true) => Shown::All,
            (false, false) => Shown::Live,
        })
    }

    fn listing(&self) -> Result<Listing, Error> {
        let prefix = self.parameter("subjectPrefix").unwrap_or_default();
        // All contexts, and the default one.
        let prefix =
            prefix.strip_prefix(":*:").or_else(|| prefix.strip_prefix(":.:")).unwrap_or(prefix);
        Ok(Listing {
            prefix: prefix.to_owned(),
            shown: self.shown()?,
            offset: self.count("offset")?.unwrap_or(0),
            limit: self.count("limit")?.unwrap_or(usize::MAX),
        })
    }

    fn view(&self) -> View {
        let form = match self.parameter("format") {
            Some("serialized") => Some(Form::Serialized),
            Some("resolved") => Some(Form::Resolved),
            _ => None,
        };
        View { form, is_bare: false }
    }
}

fn subject(name: &str) -> Result<Arc<str>, Error> {
    let name = name.strip_prefix(":.:").unwrap_or(name);
    let why = if name.starts_with(":.") {
        "contexts are not supported by this registry".to_owned()
    } else if name.is_empty() || name == "__GLOBAL" || name == "__EMPTY" {
        "choose another name".to_owned()
    } else if name.len() > SUBJECT_BYTES_MAX || name.contains(char::is_control) {
        format!("it may have {SUBJECT_BYTES_MAX} bytes, and no control characters")
    } else {
        return Ok(name.into());
    };
    Err(Error::new(code::INVALID_SUBJECT, format!("Invalid subject {}: {why}", quoted(name))))
}

fn scope(name: &[&str]) -> Result<Scope, Error> {
    name.first().filter(|name| **name != ":.:").map(|name| subject(name)).transpose()
}

fn number(text: &str) -> Result<Number, Error> {
    match text.parse() {
        Ok(-1) => Ok(Number::Latest),
        Ok(version @ 1..) => Ok(Number::Exactly(version)),
        _ if text.eq_ignore_ascii_case("latest") => Ok(Number::Latest),
        _ => {
            let message = format!(
                "Invalid version {}: use a number from 1 to {}, or latest",
                quoted(text),
                i32::MAX
            );
            Err(Error::new(code::INVALID_VERSION, message))
        }
    }
}

fn schema_key(kind: &str, text: &str) -> Result<SchemaKey, Error> {
    let key = match kind {
        "ids" => text.parse().ok().map(SchemaKey::Id),
        _ => Guid::parse(text).map(SchemaKey::Guid),
    };
    key.ok_or_else(|| Error::new(code::NO_SCHEMA, format!("Schema {} not found", quoted(text))))
}
