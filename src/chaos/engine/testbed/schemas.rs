//! Registers the schemas of a run, encodes its input, and decodes what its topics hold.

use std::collections::BTreeSet;

use ottla_admin::schemas::{Encoder, register};
use ottla_client::partitioner::partition_of;
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::registry::refused;
use ottla_protocol::records::record::Record;
use ottla_schema::decoder::Decoder;
use ottla_schema::frame::Part;
use ottla_schema::rest::Error;

use super::Testbed;
use crate::decoding::{add_missing, decoded};
use crate::engine::plan::{Input, Schema, Setup};
use crate::schemas::{Found, look_up};

impl Testbed {
    /// The waves as they are written. The schemas may have other ids in each cluster.
    pub async fn encode_input(&self, setup: &Setup) -> Result<Vec<Vec<Input>>, Failure> {
        let mut waves = setup.waves.clone();
        for schema in &setup.schemas {
            let (topic, part) = schema.target().expect("`Setup::check` has read the subject");
            let encoder =
                self.encoder(schema, part).await.map_err(|error| unusable(schema, error))?;

            for input in waves.iter_mut().flatten().filter(|input| input.topic == topic) {
                encode(input, part, &encoder, setup.partitions)?;
            }
        }

        let records: Vec<Record> = waves.iter().flatten().map(Input::raw_record).collect();
        let decoder = self.decoder(setup, &mut records.iter()).await?;
        let mut ids = setup.ids();
        for (input, record) in waves.iter_mut().flatten().zip(&records) {
            input.decoded = Some(decoded(&decoder, record).into_owned());
            input.check_id(&mut ids).map_err(Failure::Usage)?;
        }
        Ok(waves)
    }

    async fn encoder(&self, schema: &Schema, part: Part) -> Result<Encoder, Error> {
        let name = match &schema.content {
            Some(content) => {
                register(&self.admin, &schema.subject, content, false).await?.to_string()
            }
            None => schema.subject.clone(),
        };
        Encoder::open(&self.admin, part, &name, schema.message.as_deref()).await
    }

    /// A decoder with the schemas of these records. The proxy learns the schemas, too.
    pub async fn decoder(
        &self,
        setup: &Setup,
        records: &mut dyn Iterator<Item = &Record>,
    ) -> Result<Decoder, Failure> {
        let mut decoder = Decoder::default();
        let mut missing = BTreeSet::new();
        if setup.decodes_records {
            records.for_each(|record| add_missing(&decoder, record, &mut missing));
        }

        let found = look_up(&self.admin, missing).await.map_err(refused("a schema is not read"))?;
        for Found { key, source } in found.into_iter().filter(|found| found.source.is_some()) {
            self.relay.with(|proxy| proxy.add_schema(key, source.clone()));
            decoder.add(key, source);
        }
        Ok(decoder)
    }
}

fn encode(
    input: &mut Input,
    part: Part,
    encoder: &Encoder,
    partitions: u32,
) -> Result<(), Failure> {
    let data = match part {
        Part::Key => &mut input.key,
        Part::Value => &mut input.value,
    };
    let Some(data) = data else { return Ok(()) };

    data.0 = encoder.encode(&data.0).map_err(|error| {
        Failure::Usage(format!("the input {} of {}: {error}", quoted(&data.0), input.topic))
    })?;

    // A producer hashes the encoded key, and a join relies on that.
    if part == Part::Key {
        input.partition = partition_of(&data.0, partitions);
    }
    Ok(())
}

fn unusable(schema: &Schema, error: Error) -> Failure {
    let flag = format!("--schema {}", schema.subject);
    match schema.content {
        _ if error.is_transient() => refused(&flag)(error),
        Some(_) => Failure::Usage(format!("{flag}: {error}")),
        None => Failure::Usage(format!("{flag} needs =FILE, unless --reset registers it: {error}")),
    }
}
