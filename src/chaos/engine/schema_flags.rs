//! Reads the files of `--schema`.

use std::path::Path;

use clap::Args;
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::plan_file;
use ottla_schema::Format;
use ottla_schema::content::Content;
use ottla_schema::model::checked_text;

use super::plan::Schema;

#[derive(Args, Debug)]
pub struct SchemaFlags {
    /// Register a schema, such as orders-value=order.avsc, and encode that topic's input, which is JSON; may be repeated
    #[arg(long, value_name = "SUBJECT[=FILE]")]
    schema: Vec<String>,
    /// The Protobuf message of a --schema [default: the first of the file]
    #[arg(long, value_name = "SUBJECT=NAME", requires = "schema")]
    message: Vec<String>,
}

impl SchemaFlags {
    pub fn read(&self) -> Result<Vec<Schema>, Failure> {
        let mut schemas = Vec::new();
        for named in &self.schema {
            let (subject, content) = match named.split_once('=') {
                Some((subject, path)) => (subject, Some(read_file(Path::new(path))?)),
                None => (named.as_str(), None),
            };
            schemas.push(Schema { subject: subject.to_owned(), content, message: None });
        }

        for named in &self.message {
            let (subject, name) = named.split_once('=').unwrap_or_default();
            let is_named = |schema: &&mut Schema| {
                schema.subject == subject
                    && schema.content.iter().all(|content| content.format == Format::Protobuf)
            };
            let Some(schema) = schemas.iter_mut().find(is_named) else {
                return Err(Failure::Usage(format!(
                    "--message {} is not SUBJECT=NAME, with the subject of a --schema in Protobuf",
                    quoted(named)
                )));
            };
            schema.message = Some(name.to_owned());
        }
        Ok(schemas)
    }
}

fn read_file(path: &Path) -> Result<Content, Failure> {
    let text = plan_file::read(path, |text| {
        checked_text(text).map(|text| text.replace("\r\n", "\n")).map_err(|error| error.0)
    })?;

    let format = match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
        Some("avsc") => Format::Avro,
        Some("proto") => Format::Protobuf,
        _ => Format::guess(&text),
    };
    Ok(Content { format, text, ..Content::default() })
}
