//! Schemas for people: the text of a version, how two differ, and whether a new one would be accepted.

use ottla_schema::content::{Content, Reference, Resolved};
use ottla_schema::model::{Form, Roles};
use ottla_schema::rest::{Call, Error, Method, code, escaped, members};
use serde::Serialize;
use serde_json::Value;
use similar::{Algorithm, ChangeTag, capture_diff_slices};

use super::{Entry, Registry, ask, entry, with_imports};

/// The comparison takes the square of the lines that differ.
const COMPARED_LINES_MAX: usize = 5000;

#[derive(Debug, Serialize)]
pub struct Version {
    #[serde(flatten)]
    pub entry: Entry,
    pub references: Vec<Reference>,
    /// With one field a line.
    pub schema: String,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Line {
    pub change: LineChange,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LineChange {
    Same,
    Removed,
    Added,
}

#[derive(Debug, Serialize)]
pub struct Review {
    pub is_compatible: bool,
    /// Why not.
    pub messages: Vec<String>,
    /// What the registry accepts: a flaw of the schema, and rules that old records may break.
    pub warnings: Vec<String>,
    /// `None` for a new subject.
    pub latest_version: Option<i32>,
    /// From that version.
    pub difference: Vec<Line>,
}

pub async fn version(
    registry: &dyn Registry,
    subject: &str,
    number: Option<i32>,
) -> Result<Version, Error> {
    let entry = entry(registry, subject, number).await?;
    let resolved = with_imports(registry, entry.content.clone()).await?;
    let schema = pretty(&resolved);

    Ok(Version { entry, references: resolved.content.references, schema })
}

/// A text that cannot be parsed is shown as it is.
pub fn pretty(resolved: &Resolved) -> String {
    resolved
        .schema()
        .map_or_else(|_| resolved.content.text.clone(), |schema| schema.text(Form::Pretty))
}

pub fn difference(old: &str, new: &str) -> Vec<Line> {
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());
    let line = |change, text: &str| Line { change, text: text.to_owned() };
    if old.len() + new.len() > 2 * COMPARED_LINES_MAX {
        let removed = old.iter().map(|text| line(LineChange::Removed, text));
        return removed.chain(new.iter().map(|text| line(LineChange::Added, text))).collect();
    }

    let steps = capture_diff_slices(Algorithm::Myers, &old, &new);
    let changes = steps.iter().flat_map(|step| step.iter_changes(&old, &new));
    let lines = changes.map(|change| match change.tag() {
        ChangeTag::Equal => line(LineChange::Same, change.value()),
        ChangeTag::Delete => line(LineChange::Removed, change.value()),
        ChangeTag::Insert => line(LineChange::Added, change.value()),
    });
    lines.collect()
}

/// A warning about a schema that the registry has accepted. It is only advice, so a schema that
/// cannot be read here gets none.
pub async fn flaw(registry: &dyn Registry, content: Content) -> Option<String> {
    let resolved = with_imports(registry, content).await.ok()?;
    resolved.parsed()?.flaw().map(|flaw| format!("the schema {flaw}"))
}

/// Registers nothing. An invalid schema is an error.
pub async fn check(
    registry: &dyn Registry,
    subject: &str,
    content: Content,
) -> Result<Review, Error> {
    let target = format!("/compatibility/subjects/{}/versions?verbose=true", escaped(subject));
    let verdict: Value =
        ask(registry, Call::with_body(Method::Post, target, &members(&content).into())).await?;
    let messages = verdict["messages"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut review = Review {
        is_compatible: verdict["is_compatible"] == true,
        messages: messages.map(str::to_owned).collect(),
        warnings: Vec::from_iter(flaw(registry, content.clone()).await),
        latest_version: None,
        difference: Vec::new(),
    };

    let latest = match entry(registry, subject, None).await {
        Err(error) if error.error_code == code::NO_SUBJECT => return Ok(review),
        latest => latest?,
    };
    let old = with_imports(registry, latest.content).await?;
    let new = with_imports(registry, content).await?;
    if let (Ok(old), Ok(new)) = (old.schema(), new.schema()) {
        let roles =
            Roles { reader: "the new schema", writer: &format!("version {}", latest.version) };
        review.warnings.extend(new.doubts(old, roles).iter().map(ToString::to_string));
    }
    review.latest_version = Some(latest.version);
    review.difference = difference(&pretty(&old), &pretty(&new));
    Ok(review)
}
