//! `ottla log dump`.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use ottla_commands::decoding::Decoding;
use ottla_commands::escape::visible;
use ottla_commands::failure::Failure;
use ottla_commands::record_format::JsonBytes;
use ottla_commands::registry::RegistryFlags;
use ottla_commands::table::Printer;
use ottla_os::TokioEnv;
use ottla_protocol::messages::decode_metadata_record;
use ottla_protocol::records::batch::{Batch, TimestampType};
use ottla_protocol::records::control::ControlType;
use ottla_protocol::records::record::Record;
use ottla_schema::decoder::Decoded;
use ottla_storage::directory::name::METADATA_LOG;
use serde::Serialize;
use tokio::runtime::Runtime;

use super::schemas::StoredRegistry;
use super::segment::{self, DECOMPRESSED_BYTES_MAX, Entry, Reader};
use super::unreadable;

#[derive(Args, Debug)]
pub struct Arguments {
    /// Segments, snapshots of the metadata, or directories of partitions
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<PathBuf>,
    /// Print the records, too; those of the metadata log are decoded
    #[arg(short, long)]
    records: bool,
    /// Print the records as JSON, as `ottla consume --decode` does, by the schemas in the same log directory
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryFlags,
    /// Begin with the batch that has this offset
    #[arg(long, value_name = "OFFSET", default_value = "0")]
    from: i64,
    /// Print JSON, one object for each batch
    #[arg(long)]
    pub json: bool,
}

#[derive(Serialize)]
struct BatchRow {
    file: String,
    position: u64,
    base_offset: i64,
    last_offset: i64,
    count: u32,
    base_sequence: i32,
    last_sequence: i32,
    producer_id: i64,
    producer_epoch: i16,
    leader_epoch: i32,
    transactional: bool,
    control: bool,
    delete_horizon_ms: Option<i64>,
    log_append_time: bool,
    timestamp_ms: i64,
    size: u32,
    codec: String,
    crc: u32,
    valid: bool,
    records: Vec<RecordRow>,
}

#[derive(Serialize)]
struct RecordRow {
    offset: i64,
    timestamp_ms: i64,
    key: Option<JsonBytes>,
    value: Option<JsonBytes>,
    headers: Vec<(JsonBytes, Option<JsonBytes>)>,
    /// The type of a control record, or a record of the metadata. Then there is no key and no value.
    decoded: Option<String>,
    /// JSON as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_value: Option<String>,
}

/// Decodes the records of one log.
struct LogDecoding {
    runtime: Runtime,
    topic: String,
    decoding: Decoding,
}

impl Arguments {
    pub fn run(&self, output: &mut Printer) -> Result<(), Failure> {
        let mut problems = Vec::new();
        for log in segment::find(&self.paths)? {
            let first = log.segments.first().filter(|_| self.decode);
            let mut decoding = first.map(|segment| self.decoding(segment)).transpose()?;
            self.dump(&log.segments, decoding.as_mut(), output, &mut problems)?;
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(Failure::Several { code: 65, lines: problems })
        }
    }

    fn decoding(&self, segment: &Path) -> Result<LogDecoding, Failure> {
        let runtime = TokioEnv::runtime()
            .map_err(|error| Failure::Other(format!("the runtime does not start: {error}")))?;
        let env = TokioEnv::new(runtime.handle().clone());
        let registry = match &self.registry.registry {
            Some(url) => runtime.block_on(self.registry.open_url(&env, "--registry", url))?,
            None => Box::new(StoredRegistry::beside(segment)?),
        };

        let whole = std::path::absolute(segment).map_err(unreadable(segment))?;
        let directory =
            whole.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        let topic = directory.rsplit_once('-').map_or(&*directory, |(topic, _)| topic).to_owned();
        Ok(LogDecoding { runtime, topic, decoding: Decoding::new(registry) })
    }

    fn dump(
        &self,
        segments: &[PathBuf],
        mut decoding: Option<&mut LogDecoding>,
        output: &mut Printer,
        problems: &mut Vec<String>,
    ) -> Result<(), Failure> {
        for path in segments {
            let name = path.display().to_string();
            output.text(&format!("Dumping {}", visible(&name)))?;
            let mut reader = Reader::open(path).map_err(unreadable(path))?;
            let mut first = None;
            while let Some((position, entry)) = reader.next().map_err(unreadable(path))? {
                let problem = match entry {
                    Entry::Batch(batch) if batch.last_offset().0 < self.from => None,
                    Entry::Batch(batch) => {
                        self.print(output, (path, position), &batch, decoding.as_deref_mut())?
                    }
                    Entry::Invalid(error) => Some(error.to_string()),
                };
                first = first.or(problem.map(|it| format!("{name} at byte {position}: {it}")));
            }
            problems.extend(first);
        }
        Ok(())
    }

    /// Returns what is wrong with the batch.
    fn print(
        &self,
        output: &mut Printer,
        at: (&Path, u64),
        batch: &Batch,
        mut decoding: Option<&mut LogDecoding>,
    ) -> Result<Option<String>, Failure> {
        let mut problem = batch.verify_crc().err().map(|error| error.to_string());
        let mut row = BatchRow::new(at, batch, problem.is_none());
        let is_metadata = std::path::absolute(at.0)
            .is_ok_and(|it| it.parent().is_some_and(|it| it.ends_with(METADATA_LOG)));
        for record in
            batch.records(DECOMPRESSED_BYTES_MAX).take_while(|_| self.records || self.decode)
        {
            match record {
                Ok(record) => {
                    let mut shown = RecordRow::new(batch, &record, is_metadata);
                    if let Some(decoding) =
                        decoding.as_deref_mut().filter(|_| !is_metadata && !batch.is_control())
                    {
                        decoding.add_to(&mut shown, &record)?;
                    }
                    row.records.push(shown);
                }
                Err(error) => {
                    problem.get_or_insert(error.to_string());
                    break;
                }
            }
        }
        match output.json {
            true => output.object(&row)?,
            false => output.text(&row.text())?,
        }
        Ok(problem)
    }
}

impl LogDecoding {
    fn add_to(&mut self, row: &mut RecordRow, record: &Record) -> Result<(), Failure> {
        let parts = self.runtime.block_on(self.decoding.decode(&self.topic, row.offset, record))?;
        let text = |decoded: Decoded| String::from_utf8_lossy(&decoded.json).into_owned();
        row.decoded_key = parts.key.map(text);
        row.decoded_value = parts.value.map(text);
        Ok(())
    }
}

impl BatchRow {
    fn new((path, position): (&Path, u64), batch: &Batch, valid: bool) -> BatchRow {
        BatchRow {
            file: path.display().to_string(),
            position,
            base_offset: batch.base_offset().0,
            last_offset: batch.last_offset().0,
            count: batch.record_count(),
            base_sequence: batch.base_sequence(),
            last_sequence: batch.last_sequence(),
            producer_id: batch.producer_id().map_or(-1, |id| id.0),
            producer_epoch: batch.producer_epoch(),
            leader_epoch: batch.leader_epoch().0,
            transactional: batch.is_transactional(),
            control: batch.is_control(),
            delete_horizon_ms: batch.delete_horizon_ms(),
            log_append_time: batch.timestamp_type() == TimestampType::LogAppendTime,
            timestamp_ms: batch.max_timestamp_ms(),
            size: batch.size_bytes(),
            codec: batch
                .codec()
                .map_or("unknown".to_owned(), |it| format!("{it:?}").to_lowercase()),
            crc: batch.crc(),
            valid,
            records: Vec::new(),
        }
    }

    /// The line of kafka-dump-log, and one for each record.
    fn text(&self) -> String {
        let BatchRow {
            position,
            base_offset,
            last_offset,
            count,
            base_sequence,
            last_sequence,
            ..
        } = self;
        let BatchRow { producer_id, producer_epoch, leader_epoch, transactional, control, .. } =
            self;
        let BatchRow { timestamp_ms, size, codec, crc, valid, .. } = self;
        let time = if self.log_append_time { "LogAppendTime" } else { "CreateTime" };
        let horizon = self.delete_horizon_ms.map_or(".empty".to_owned(), |ms| format!("[{ms}]"));
        let mut text = format!(
            "baseOffset: {base_offset} lastOffset: {last_offset} count: {count} baseSequence: {base_sequence} \
             lastSequence: {last_sequence} producerId: {producer_id} producerEpoch: {producer_epoch} \
             partitionLeaderEpoch: {leader_epoch} isTransactional: {transactional} isControl: {control} \
             deleteHorizonMs: OptionalLong{horizon} position: {position} {time}: {timestamp_ms} size: {size} \
             magic: 2 compresscodec: {codec} crc: {crc} isvalid: {valid}"
        );
        for record in &self.records {
            let RecordRow { offset, timestamp_ms, headers, .. } = record;
            let content = record.decoded.clone().unwrap_or_else(|| {
                let key = record.decoded_key.clone().unwrap_or_else(|| json(&record.key));
                let value = record.decoded_value.clone().unwrap_or_else(|| json(&record.value));
                format!("headers: {} key: {key} payload: {value}", json(headers))
            });
            let _ =
                write!(text, "\n| offset: {offset} {time}: {timestamp_ms} {}", visible(&content));
        }
        text
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("these have no maps")
}

impl RecordRow {
    fn new(batch: &Batch, record: &Record, is_metadata: bool) -> RecordRow {
        let decoded = match batch.is_control() {
            true => {
                ControlType::from_key(record.key.as_ref()).ok().map(|it| format!("control: {it:?}"))
            }
            false => record.value.clone().filter(|_| is_metadata).and_then(metadata),
        };
        let bytes =
            |it: &Option<Bytes>| it.as_deref().filter(|_| decoded.is_none()).map(JsonBytes::new);
        let headers = record.headers.iter().map(|it| (JsonBytes::new(&it.key), bytes(&it.value)));
        RecordRow {
            offset: batch.offset_of(record).0,
            timestamp_ms: batch.timestamp_ms_of(record),
            key: bytes(&record.key),
            value: bytes(&record.value),
            headers: headers.collect(),
            decoded,
            decoded_key: None,
            decoded_value: None,
        }
    }
}

/// Dumps are pasted into reports, so the keys of users and the values of passwords are left out.
fn metadata(value: Bytes) -> Option<String> {
    use ottla_protocol::messages::MetadataRecord::{Config, UserScramCredential};
    let is_secret =
        |name: &str| ["password", "jaas", "secret", ".key"].iter().any(|it| name.contains(it));
    Some(match decode_metadata_record(value).ok()?.0 {
        UserScramCredential(it) => {
            format!("UserScramCredential of {:?}, mechanism {}", it.name.as_str(), it.mechanism)
        }
        Config(it) if is_secret(&it.name) => {
            format!("Config {:?} of {:?}", it.name.as_str(), it.resource_name.as_str())
        }
        other => format!("{other:?}"),
    })
}
