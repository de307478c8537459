//! A schema in a file, with its format and its references.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use ottla_admin::schemas::{self, Registry};
use ottla_schema::Format;
use ottla_schema::content::{Content, Reference};
use ottla_schema::model::checked_text;

use crate::failure::Failure;
use crate::plan_file;
use crate::registry::refused;

#[derive(Args, Clone, Debug)]
pub struct SchemaFile {
    /// The subject, such as orders-value
    pub subject: String,
    /// The schema, or - for standard input
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// The format [default: by the ending .avsc or .proto, or by the content]
    #[arg(long, alias = "type", ignore_case = true)]
    format: Option<FormatName>,
    /// A schema that it refers to, by its Avro name, import path or $ref; may be repeated
    #[arg(long, value_name = "NAME=SUBJECT[@VERSION]", value_parser = reference)]
    reference: Vec<Reference>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatName {
    Avro,
    Protobuf,
    Json,
}

impl SchemaFile {
    pub async fn read(&self, registry: &dyn Registry) -> Result<Content, Failure> {
        let text = plan_file::read(&self.path, |text| {
            checked_text(text).map(|text| text.replace("\r\n", "\n")).map_err(|error| error.0)
        })?;

        let mut references = self.reference.clone();
        for reference in references.iter_mut().filter(|reference| reference.version < 0) {
            let latest = schemas::entry(registry, &reference.subject, None).await;
            reference.version = latest.map_err(refused("--reference"))?.version;
        }
        Ok(Content { format: self.format(&text), text, references, ..Content::default() })
    }

    fn format(&self, text: &str) -> Format {
        let has_ending = |ending: &str| {
            self.path.extension().is_some_and(|own| own.eq_ignore_ascii_case(ending))
        };
        match self.format {
            Some(FormatName::Avro) => Format::Avro,
            Some(FormatName::Protobuf) => Format::Protobuf,
            Some(FormatName::Json) => Format::Json,
            None if has_ending("avsc") => Format::Avro,
            None if has_ending("proto") => Format::Protobuf,
            None => Format::guess(text),
        }
    }
}

/// The version -1 stands for the latest.
fn reference(text: &str) -> Result<Reference, String> {
    let (name, place) =
        text.rsplit_once('=').ok_or("write NAME=SUBJECT, or NAME=SUBJECT@VERSION")?;
    let numbered =
        place.rsplit_once('@').and_then(|(subject, digits)| Some((subject, digits.parse().ok()?)));
    let (subject, version) = numbered.unwrap_or((place, -1));
    Ok(Reference { name: name.to_owned(), subject: subject.to_owned(), version })
}
