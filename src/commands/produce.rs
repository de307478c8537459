//! `ottla produce`: writes lines, pieces between delimiters, whole files, or what `consume --json` printed.
//!
//! `input` reads and splits, `parse` makes records, `placement` and `expiry` check them against the
//! topic, `writer` sends them, and `report` says what became of each. What has been read is sent at
//! once, so a typed line does not wait, and a file goes in large batches. Only the beginning of
//! JSON is held back, so that a dump that does not suit the topic is refused before any write.

use std::io::Read;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use ottla_admin::schemas::Encoder;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Client, Topic};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::compression::{Codec, Compression};
use ottla_protocol::records::record::Header;
use ottla_schema::frame::Part;

use self::expiry::Retention;
use self::input::{Framing, Input, Item, Source};
use self::parse::{Parsed, Parser};
use self::placement::{Placement, Rule};
use self::report::{Delivery, Names, Place, Report};
use self::writer::Writer;
use super::escape::{quoted, unescape};
use super::failure::Failure;
use super::output;
use super::position::now_ms;
use super::refusal::{self, OrFail, PARTLY_DONE, failed, has_partitions};
use super::registry::{RegistryFlags, refused};
use super::session::{Flags, Session};
use super::signals::StopSignals;
use super::table::Printer;

mod expiry;
pub mod input;
mod kcat;
pub mod parse;
mod placement;
mod report;
pub mod text;
mod writer;

/// How long a topic that is created on demand may take.
const CREATION_MS_MAX: u64 = 5000;
const CREATION_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How long the rest of a pipe is counted after a failure. A pipe may never end.
const PIPE_COUNT_TIME_MAX: Duration = Duration::from_secs(2);
/// How long the beginning of JSON from a pipe is collected, to be checked as a whole.
const PIPE_READ_AHEAD_TIME_MAX: Duration = Duration::from_secs(1);
/// As seconds these timestamps are of the years 2001 to 2286, and as milliseconds of early 1970.
const LIKE_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
/// Files with these endings usually have a record in each line.
const LINE_FORMATS: [&str; 6] = ["csv", "jsonl", "log", "ndjson", "tsv", "txt"];

const EXAMPLES: &str = r#"Examples:
  echo hello | ottla produce greetings                  a record for each line
  ottla produce orders -K '\t' < orders.tsv             key, tab and value in each line
  ottla produce orders -k 4711 -z zstd order.json       the whole file as one record
  ottla produce notes -D '\n\n' < notes.txt             a record for each paragraph
  ottla produce orders --schema < orders.jsonl          each line of JSON as Avro or Protobuf
  ottla consume orders -e --json | ottla produce copy --input json

Input that is split is read as text: CRLF counts as LF, a byte order mark is removed, UTF-16 with
that mark becomes UTF-8, empty lines are skipped, and a zero byte is an error. --raw keeps every byte. Delimiters may contain \n \t \r \0 \\ and \x1f.

Writing stops at the first record that fails. The error names the lines that were and were not written; the
exit code is 7 if some were. A missing topic is created, unless auto.create.topics.enable is false.

JSON keeps its timestamps, so a topic that is created for such records keeps them for ever. A record is refused
if the topic's retention would delete it at once, or if the hash of its key contradicts its partition."#;

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    registry: RegistryFlags,
    /// The topic to write to
    topic: String,
    /// Send each file as one record, or split it with -l, -D or --input json [default: the lines of standard input]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Send a record for each line of the files
    #[arg(short, long, conflicts_with = "delimiter")]
    lines: bool,
    /// The text between two records [default: \n]
    #[arg(short = 'D', long, value_name = "TEXT", allow_hyphen_values = true)]
    delimiter: Option<String>,
    /// Send all of standard input as one record, byte for byte
    #[arg(long, conflicts_with_all = ["lines", "delimiter"])]
    whole: bool,
    /// Keep the exact bytes between delimiters: carriage returns, byte order marks, empty records
    #[arg(long)]
    raw: bool,
    /// The format of each record in the input
    #[arg(long, value_name = "FORMAT", default_value = "text", alias = "input-format")]
    input: InputFormat,
    /// The key of all records
    #[arg(short, long, conflicts_with = "key_delimiter")]
    key: Option<String>,
    /// The text between the key and the value of each record
    #[arg(short = 'K', long, value_name = "TEXT")]
    key_delimiter: Option<String>,
    /// Add a header to all records; may be repeated
    #[arg(short = 'H', long, value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// The partition of all records [default: by the hash of the key, as Java clients do; without a key, in turn]
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// With --input json: write each record to the partition that it names
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// With --input json: write each key to the partition of its hash, whichever one the record names
    #[arg(long, conflicts_with_all = ["partition", "keep_partitions"])]
    rehash: bool,
    /// The compression of batches
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none")]
    compression: CodecName,
    /// Which acknowledgements to wait for: the ISR's (all, -1), the leader's (leader, 1), or none (none, 0)
    #[arg(long, default_value = "all", allow_negative_numbers = true)]
    acks: Acks,
    /// Send empty values as null: tombstones, which delete their key from a compacted topic
    #[arg(short = 'Z', long)]
    null: bool,
    /// Encode each value, which is JSON, by the latest schema of this subject, or by this id [default: TOPIC-value]
    #[arg(long, value_name = "SUBJECT", num_args = 0..=1, alias = "value-schema")]
    schema: Option<Option<String>>,
    /// The same for keys [default: TOPIC-key]
    #[arg(long, value_name = "SUBJECT", num_args = 0..=1)]
    key_schema: Option<Option<String>>,
    /// The Protobuf message of the values [default: the first of the schema]
    #[arg(long, value_name = "NAME", requires = "schema")]
    message: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// The value, or with -K the key and the value
    Text,
    /// An object as `ottla consume --json` or `kcat -J` prints it
    Json,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CodecName {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl CodecName {
    fn codec(self) -> Codec {
        match self {
            CodecName::None => Codec::None,
            CodecName::Gzip => Codec::Gzip,
            CodecName::Snappy => Codec::Snappy,
            CodecName::Lz4 => Codec::Lz4,
            CodecName::Zstd => Codec::Zstd,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Acks {
    #[value(alias = "-1")]
    All,
    #[value(alias = "1")]
    Leader,
    #[value(alias = "0")]
    None,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let mut framing = arguments.framing()?;
    framing.parser.key_encoder = arguments.encoder(&session, Part::Key).await?;
    framing.parser.value_encoder = arguments.encoder(&session, Part::Value).await?;
    let names = arguments.names(&framing);
    let stdin = std::mem::replace(&mut session.input, Box::new(std::io::empty()));
    let (sources, is_finite) = arguments.sources(stdin, session.input_is_file)?;
    arguments.warn_of_unsplit_lines(&framing);
    if session.is_interactive && arguments.files.is_empty() && framing.has_lines() {
        output::print_line("Each line becomes a record. Ctrl-D ends the input.");
    }

    let mut input = Input::read(sources, framing);
    let target = arguments.target(&mut session, &mut input, is_finite).await?;
    let Target { topic, retention } = target;
    let Session { client, mut output, timeout, .. } = session;
    let clock = client.env().clock().clone();
    let placement = Placement::new(arguments.rule(), &topic, client.env().random_u64());
    let producer = Producer::new(client, arguments.producer_options(timeout));
    let writer = Writer::new(producer, topic, names.clone()).await;
    let mut stop = StopSignals::listen()
        .map_err(|error| Failure::Other(format!("signals cannot be caught: {error}")))?;
    let mut pump = Pump {
        input,
        writer,
        topic: arguments.topic,
        placement,
        retention,
        is_broken: false,
        has_warned_of_seconds: false,
    };
    let (cause, signal_code) = tokio::select! {
        biased;
        (name, code) = stop.next_signal() => {
            (Failure::Other(format!("interrupted by {name}")), Some(code as u8))
        }
        done = pump.run(&names, &mut output) => match done {
            Ok(()) => return Ok(()),
            Err(cause) => (cause, None),
        },
    };
    let mut report = pump.writer.into_report();
    let count_time = if is_finite { timeout } else { PIPE_COUNT_TIME_MAX };
    let is_complete = !pump.is_broken
        && signal_code.is_none()
        && tokio::select! {
            biased;
            _ = stop.next_signal() => false,
            () = clock.sleep(count_time) => false,
            is_complete = count_rest(&mut pump.input, &mut report) => is_complete,
        };
    let code = if report.count(Delivery::Written) > 0 { PARTLY_DONE } else { cause.code() };
    let lines = vec![cause.to_string(), report.summary(&names, is_complete)];
    Err(Failure::Several { code: signal_code.unwrap_or(code), lines })
}

/// The topic that is written to.
struct Target {
    topic: Topic,
    retention: Retention,
}

/// Moves records from the input to the writer.
struct Pump {
    input: Input,
    writer: Writer,
    topic: String,
    placement: Placement,
    retention: Retention,
    /// Whether the input could not be read to its end.
    is_broken: bool,
    has_warned_of_seconds: bool,
}

impl Pump {
    async fn run(&mut self, names: &Names, output: &mut Printer) -> Result<(), Failure> {
        for (place, parsed) in self.input.records_ahead() {
            self.admit(parsed).map_err(|failure| Failure::Request {
                code: failure.code(),
                line: format!("{}: {}: {failure}", nothing_written(&self.topic), names.of(place)),
            })?;
        }

        while self.input.wait().await {
            self.placement.next_turn();
            let queued = self.fill(names);
            // The records before a bad one are written, too.
            self.writer.flush(output).await?;
            queued?;
        }
        Ok(())
    }

    /// The partition of the record, unless the topic would misplace it or delete it at once.
    fn admit(&self, parsed: &Parsed) -> Result<u32, Failure> {
        if parsed.has_own_timestamp {
            self.retention.check(&self.topic, parsed.record.timestamp_ms, now_ms())?;
        }
        self.placement.of(parsed)
    }

    fn warn_if_in_seconds(&mut self, timestamp_ms: i64, place: Place, names: &Names) {
        if self.has_warned_of_seconds || !LIKE_SECONDS.contains(&timestamp_ms) {
            return;
        }

        self.has_warned_of_seconds = true;
        output::warn(&format!(
            "the timestamp {timestamp_ms} of {} is in 1970. If it is in seconds, multiply it \
             by 1000",
            names.of(place)
        ));
    }

    /// Queues what has been read, up to the first bad record.
    fn fill(&mut self, names: &Names) -> Result<(), Failure> {
        while !self.writer.is_full()
            && let Some(item) = self.input.try_next()
        {
            let (place, failure) = match item {
                Item::Record(place, parsed) => {
                    match parsed.and_then(|parsed| Ok((self.admit(&parsed)?, parsed))) {
                        Ok((partition, parsed)) => {
                            self.warn_if_in_seconds(parsed.record.timestamp_ms, place, names);
                            self.writer.push(place, partition, parsed.record);
                            continue;
                        }
                        Err(failure) => {
                            self.writer.skip(place);
                            (place, failure)
                        }
                    }
                }
                Item::Unreadable(place, failure) => {
                    self.is_broken = true;
                    (place, failure)
                }
                Item::NotUtf8(place) => {
                    let place = names.of(place);
                    output::warn(&format!("{place} is not UTF-8; its bytes are sent unchanged"));
                    continue;
                }
                Item::Warning(text) => {
                    output::warn(&text);
                    continue;
                }
            };
            let line = format!("{}: {failure}", self.writer.stopped_at(place));
            return Err(Failure::Request { code: failure.code(), line });
        }
        Ok(())
    }
}

/// Adds the remaining records as not written. Returns whether the input could be read to its end.
async fn count_rest(input: &mut Input, report: &mut Report) -> bool {
    while input.wait().await {
        match input.try_next() {
            Some(Item::Record(place, _)) => report.add(place, Delivery::NotWritten),
            Some(Item::Unreadable(..)) => return false,
            Some(Item::NotUtf8(_) | Item::Warning(_)) | None => {}
        }
    }
    true
}

impl Arguments {
    fn framing(&self) -> Result<Framing, Failure> {
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        let is_json = self.input == InputFormat::Json;
        if is_json && (self.key.is_some() || self.key_delimiter.is_some() || self.null) {
            return usage(
                "-k, -K and -Z cannot be used with --input json, which has keys and nulls",
            );
        }
        if self.keep_partitions && !is_json {
            return usage("--keep-partitions needs --input json");
        }
        if self.rehash && !is_json {
            return usage("--rehash needs --input json");
        }
        let is_split = !self.whole && (self.files.is_empty() || self.lines || is_json);
        let delimiter = self.delimiter.as_deref().map(unescape);
        let delimiter = delimiter.or_else(|| is_split.then(|| b"\n".to_vec()));
        if delimiter.as_ref().is_some_and(Vec::is_empty) {
            return usage("--delimiter is empty. --whole sends the input as one record");
        }
        let parser = Parser {
            is_json,
            key: self.key.clone().map(Bytes::from),
            key_delimiter: self.key_delimiter.as_deref().map(unescape).filter(|it| !it.is_empty()),
            headers: headers(&self.header)?,
            empty_is_null: self.null,
            ..Parser::default()
        };
        let is_text = !self.raw && (delimiter.is_some() || is_json);
        Ok(Framing { delimiter, is_text, parser })
    }

    fn rule(&self) -> Rule {
        match self.partition {
            Some(fixed) => Rule::Fixed(fixed),
            None if self.keep_partitions => Rule::Kept,
            None if self.rehash => Rule::Hashed,
            None => Rule::Agreed,
        }
    }

    /// Finds or creates the topic. `is_finite`: the input is made of regular files.
    async fn target(
        &self,
        session: &mut Session,
        input: &mut Input,
        is_finite: bool,
    ) -> Result<Target, Failure> {
        let name = &self.topic;
        let what = nothing_written(name);
        // Records of text get the present time, which no retention has passed.
        let mut retention = Some(Retention::Unlimited);

        if self.input == InputFormat::Json {
            let is_missing =
                match session.client.retry(async |client| client.topic(name).await).await {
                    Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition }) => {
                        true
                    }
                    found => found.map(|_| false).map_err(failed(&what))?,
                };
            input.read_ahead((!is_finite).then_some(PIPE_READ_AHEAD_TIME_MAX)).await;

            let mut created = None;
            if is_missing && input.records_ahead().any(|(_, parsed)| parsed.has_own_timestamp) {
                let timeout_ms = session.timeout_ms();
                created = expiry::create_keeping(&session.admin, name, timeout_ms, &what).await?;
            }
            match created.map(|line| session.output.text(&line)) {
                None => retention = None,
                // The input must still be written, or the exit code 0 would be wrong.
                Some(Err(Failure::OutputClosed)) => {}
                Some(printed) => printed?,
            }
        }

        let topic = find_topic(&mut session.client, name).await.map_err(|error| match error {
            CallError::ErrorResponse { code: code @ ErrorCode::UnknownTopicOrPartition } => {
                let why = "the brokers have not created it on first use. `ottla topic create` \
                           creates it, or says why it cannot";
                refusal::refused(&what, code, Some(&why.into()))
            }
            other => failed(&what)(other),
        })?;
        has_partitions(&what, &topic, self.partition.as_ref().map(std::slice::from_ref))?;
        let retention = match retention {
            Some(known) => known,
            None => Retention::of(&session.admin, name).await.or_fail(&what)?,
        };
        Ok(Target { topic, retention })
    }

    async fn encoder(
        &self,
        session: &Session,
        part: Part,
    ) -> Result<Option<Arc<Encoder>>, Failure> {
        let (flag, message) = match part {
            Part::Key => (&self.key_schema, None),
            Part::Value => (&self.schema, self.message.as_deref()),
        };
        let Some(named) = flag else { return Ok(None) };
        let schema = named.clone().unwrap_or_else(|| format!("{}-{}", self.topic, part.name()));

        let registry = self.registry.open(session).await?;
        let encoder = Encoder::open(&*registry, part, &schema, message).await;
        Ok(Some(Arc::new(encoder.map_err(refused("nothing written, because there is no schema"))?)))
    }

    fn warn_of_unsplit_lines(&self, framing: &Framing) {
        let has_lines = |path: &&PathBuf| {
            let ending = path.extension().unwrap_or_default();
            LINE_FORMATS.iter().any(|format| ending.eq_ignore_ascii_case(format))
        };

        if framing.delimiter.is_none()
            && !self.whole
            && let Some(path) = self.files.iter().find(has_lines)
        {
            let name = path.display();
            output::warn(&format!(
                "{name} becomes one record. -l sends one for each line; --whole hides this warning"
            ));
        }
    }

    fn names(&self, framing: &Framing) -> Names {
        let unit = if framing.has_lines() { "line" } else { "record" };
        Names {
            files: self.files.iter().map(|path| path.display().to_string()).collect(),
            unit: framing.delimiter.is_some().then_some(unit),
        }
    }

    /// The sources, and whether all are regular files. A mistyped name is found before anything is written.
    fn sources(
        &self,
        input: Box<dyn Read + Send>,
        input_is_file: bool,
    ) -> Result<(Vec<Source>, bool), Failure> {
        if self.files.is_empty() {
            return Ok((vec![Source::Stream(input)], input_is_file));
        }
        let (mut input, mut sources, mut is_finite) = (Some(input), Vec::new(), true);
        for path in &self.files {
            let unusable = |why: &str| {
                Failure::Usage(format!("nothing written: file {}: {why}", path.display()))
            };
            if path.as_os_str() == "-" {
                sources.push(Source::Stream(input.take().ok_or_else(|| unusable("named twice"))?));
                is_finite &= input_is_file;
                continue;
            }
            let metadata = path.metadata().map_err(|error| unusable(&error.to_string()))?;
            if metadata.is_dir() {
                return Err(unusable("it is a directory"));
            }
            is_finite &= metadata.is_file();
            sources.push(Source::File(path.clone()));
        }
        Ok((sources, is_finite))
    }

    fn producer_options(&self, timeout: Duration) -> ProducerOptions {
        ProducerOptions {
            acks: match self.acks {
                Acks::All => -1,
                Acks::Leader => 1,
                Acks::None => 0,
            },
            idempotent: self.acks == Acks::All,
            compression: Compression::from(self.compression.codec()),
            delivery_timeout_ms: timeout.as_millis() as u64,
            ..ProducerOptions::default()
        }
    }
}

fn nothing_written(topic: &str) -> String {
    format!("nothing written to topic '{topic}'")
}

/// A topic that the request creates exists a moment later.
async fn find_topic(client: &mut Client<TokioEnv>, name: &str) -> Result<Topic, CallError> {
    let clock = client.env().clock().clone();
    let begun = clock.now();
    loop {
        let found = client.retry(async |client| client.topic_or_create(name).await).await;
        let is_missing = matches!(
            found,
            Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition })
        );
        if !is_missing || clock.now().since(begun).as_millis() as u64 > CREATION_MS_MAX {
            return found;
        }
        clock.sleep(CREATION_CHECK_INTERVAL).await;
    }
}

fn headers(texts: &[String]) -> Result<Vec<Header>, Failure> {
    let header = |text: &String| {
        let (key, value) = text
            .split_once('=')
            .ok_or_else(|| Failure::Usage(format!("-H {} is not NAME=VALUE", quoted(text))))?;
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        Ok(Header { key: bytes(key), value: Some(bytes(value)) })
    };
    texts.iter().map(header).collect()
}
