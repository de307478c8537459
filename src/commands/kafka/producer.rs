//! `kafka-console-producer`: a record for each line of standard input.
//!
//! Like Kafka's tool it goes on after a record that the broker refuses. Unlike it, it then exits with 1.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args};
use ottla_base::env::Env;
use ottla_client::partitioner::partition_of;
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Topic};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::compression::Codec;
use tokio::time::{Instant, sleep};

use self::lines::{Line, LineFormat};
use super::connection::{Connection, is_temporary};
use super::error::{Error, fail};
use super::properties::{ClientProperties, Properties};
use super::{arguments, plain, print};
use crate::output;

mod lines;

const CODECS: [(&str, Codec); 5] = [
    ("none", Codec::None),
    ("gzip", Codec::Gzip),
    ("snappy", Codec::Snappy),
    ("lz4", Codec::Lz4),
    ("zstd", Codec::Zstd),
];
const ACKS: [(&str, i16); 4] = [("all", -1), ("-1", -1), ("1", 1), ("0", 0)];
const ROUND_ROBIN: &str = "org.apache.kafka.clients.producer.RoundRobinPartitioner";
const BATCH_BYTES: usize = 256 << 10;
const REQUEST_BYTES_MAX: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Upper bounds that always hold: what was read is sent at once, as bytes, one request at a time.
const ALWAYS_MET: [&str; 5] = [
    "linger.ms",
    "buffer.memory",
    "max.in.flight.requests.per.connection",
    "key.serializer",
    "value.serializer",
];

#[derive(Args, Debug)]
#[command(about = "Write the lines of standard input to a topic, with the flags of Kafka's tool.")]
pub struct Arguments {
    /// The topic to write to
    #[arg(long)]
    topic: String,
    /// The brokers to connect to first
    #[arg(long, visible_alias = "broker-list", value_name = "HOST:PORT,...")]
    bootstrap_server: Option<String>,
    /// A file of producer properties
    #[arg(long, visible_alias = "producer.config", value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// A producer property, such as acks=1; may be repeated
    #[arg(long, visible_alias = "producer-property", value_name = "KEY=VALUE")]
    command_property: Vec<String>,
    /// How to split a line: parse.key, key.separator, parse.headers, headers.delimiter, headers.separator,
    /// headers.key.separator, null.marker, ignore.error; may be repeated
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE")]
    reader_property: Vec<String>,
    /// A file of such properties
    #[arg(long, value_name = "FILE")]
    reader_config: Option<PathBuf>,
    /// Only the default reader exists
    #[arg(long, value_name = "CLASS", value_parser = lines::CLASSES)]
    line_reader: Option<String>,
    /// Send one record at a time, and stop at the first that fails
    #[arg(long)]
    sync: bool,
    /// The property compression.type; gzip without a value
    #[arg(long, value_name = "CODEC", num_args = 0..=1, default_missing_value = "gzip")]
    compression_codec: Option<String>,
    /// The property acks
    #[arg(long, value_name = "ACKS", allow_negative_numbers = true)]
    request_required_acks: Option<String>,
    /// The property batch.size
    #[arg(long, visible_alias = "max-partition-memory-bytes", value_name = "BYTES")]
    batch_size: Option<u32>,
    /// The property retries
    #[arg(long, value_name = "N")]
    message_send_max_retries: Option<u32>,
    /// The property retry.backoff.ms
    #[arg(long, value_name = "MS")]
    retry_backoff_ms: Option<u32>,
    /// The property request.timeout.ms
    #[arg(long, value_name = "MS")]
    request_timeout_ms: Option<u32>,
    /// The property metadata.max.age.ms
    #[arg(long, value_name = "MS")]
    metadata_expiry_ms: Option<u64>,
    /// The property max.block.ms
    #[arg(long, value_name = "MS")]
    max_block_ms: Option<u64>,
    /// The property linger.ms; records never wait here
    #[arg(long, value_name = "MS")]
    timeout: Option<u64>,
    /// The property buffer.memory; less than 1 MiB is read ahead here
    #[arg(long, value_name = "BYTES")]
    max_memory_bytes: Option<u64>,
    /// The property send.buffer.bytes; the kernel chooses the size here
    #[arg(long, value_name = "BYTES")]
    socket_buffer_size: Option<u32>,
}

struct Settings {
    options: ProducerOptions,
    batch_bytes: usize,
    record_bytes_max: usize,
    metadata_age_max: Duration,
    block_max: Duration,
    is_sync: bool,
    /// Whether each record goes to the next partition, whatever its key.
    is_round_robin: bool,
}

impl Arguments {
    fn properties(&self) -> Result<ClientProperties, Error> {
        let mut client =
            ClientProperties::load(self.command_config.as_deref(), &self.command_property)?;
        let all = &mut client.all;
        all.set("compression.type", self.compression_codec.as_ref());
        all.set("acks", self.request_required_acks.as_ref());
        all.set("batch.size", self.batch_size);
        all.set("retries", self.message_send_max_retries);
        all.set("retry.backoff.ms", self.retry_backoff_ms);
        all.set("request.timeout.ms", self.request_timeout_ms);
        all.set("metadata.max.age.ms", self.metadata_expiry_ms);
        all.set("max.block.ms", self.max_block_ms);
        all.set("linger.ms", self.timeout);
        all.set("buffer.memory", self.max_memory_bytes);
        all.set("send.buffer.bytes", self.socket_buffer_size);
        Ok(client)
    }
}

impl Settings {
    fn new(mut all: Properties, is_sync: bool) -> Result<Settings, Error> {
        all.refuse(&["transactional.id", "interceptor.classes"])?;
        let is_round_robin = match all.take("partitioner.class").as_deref() {
            None | Some("") => false,
            Some(ROUND_ROBIN) => true,
            Some(_) => return fail("this partitioner.class needs Kafka's own tool"),
        };

        let acks = all.take_choice("acks", &ACKS)?.unwrap_or(-1);
        let retries = all.take_number::<u32>("retries")?.unwrap_or(u32::MAX);
        let can_be_idempotent = acks == -1 && retries > 0;
        let idempotent = all.take_bool("enable.idempotence")?.unwrap_or(can_be_idempotent);
        if idempotent && !can_be_idempotent {
            return fail("enable.idempotence=true needs acks=all, and retries");
        }
        let defaults = ProducerOptions::default();
        let options = ProducerOptions {
            acks,
            idempotent,
            compression: all.take_choice("compression.type", &CODECS)?.unwrap_or_default().into(),
            attempts_max: retries.saturating_add(1),
            retry_backoff_ms: all.take_number::<u32>("retry.backoff.ms")?.map_or(100, u64::from),
            delivery_timeout_ms: all
                .take_number::<u32>("delivery.timeout.ms")?
                .map_or(defaults.delivery_timeout_ms, u64::from),
            ..defaults
        };
        let mut duration = |key, default_ms| {
            all.take_number(key).map(|ms| Duration::from_millis(ms.unwrap_or(default_ms)))
        };
        let settings = Settings {
            options,
            metadata_age_max: duration("metadata.max.age.ms", 300_000)?,
            block_max: duration("max.block.ms", 60_000)?,
            batch_bytes: all.take_number("batch.size")?.unwrap_or(BATCH_BYTES),
            record_bytes_max: all.take_number("max.request.size")?.unwrap_or(REQUEST_BYTES_MAX),
            is_sync,
            is_round_robin,
        };
        all.0.retain(|key, _| !ALWAYS_MET.contains(&key.as_str()));
        all.warn_of_rest();
        Ok(settings)
    }
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    let reader = Properties::load(arguments.reader_config.as_deref(), &arguments.reader_property)?;
    let format = LineFormat::new(reader)?;
    let mut properties = arguments.properties()?;
    let mut connection = Connection::new(arguments.bootstrap_server.as_ref(), &mut properties)?
        .with_default_client_id("console-producer");
    let settings = Settings::new(properties.all, arguments.sync)?;
    connection.wait = settings.block_max;
    let has_prompt = io::stdin().is_terminal() && io::stdout().is_terminal();
    let prompt = || if has_prompt { print(b">") } else { Ok(()) };
    connection.open(async |mut client| {
        let mut blocks = lines::read(format);
        prompt()?;
        // Without input there is no need for a broker, and no topic is created.
        let Some(first) = blocks.recv().await else { return Ok(()) };
        connection.wait_for_response(&mut client).await?;
        let mut sender = Sender::new(Producer::new(client, settings.options.clone()), settings);
        let mut next = Some(first);
        while let Some(block) = next {
            sender.send(&arguments.topic, block?).await?;
            prompt()?;
            next = blocks.recv().await;
        }
        match sender.failed {
            0 => Ok(()),
            failed => fail(format!("{failed} of {} records were not written", sender.total)),
        }
    })
}

struct Sender {
    producer: Producer<TokioEnv>,
    settings: Settings,
    /// With the time when it was described.
    topic: Option<(Topic, Instant)>,
    /// Chooses the partition for records without a key.
    turn: usize,
    total: usize,
    failed: usize,
}

impl Sender {
    fn new(mut producer: Producer<TokioEnv>, settings: Settings) -> Sender {
        let turn = producer.client().env().random_u64() as u32 as usize;
        Sender { producer, settings, topic: None, turn, total: 0, failed: 0 }
    }

    /// Waits for a topic that the request itself creates.
    async fn topic(&mut self, name: &str) -> Result<Topic, Error> {
        let age_max = self.settings.metadata_age_max;
        if let Some((topic, _)) = self.topic.as_ref().filter(|(_, at)| at.elapsed() < age_max) {
            return Ok(topic.clone());
        }
        let (began, limit) = (Instant::now(), self.settings.block_max);
        loop {
            match self.producer.client().topic_or_create(name).await {
                Ok(topic) if !topic.leaders.is_empty() => {
                    self.topic = Some((topic.clone(), Instant::now()));
                    return Ok(topic);
                }
                Err(error) if !may_pass(&error) => return Err(error.into()),
                _ if began.elapsed() >= limit => {
                    let message = format!(
                        "Topic {name} not present in metadata after {} ms.",
                        limit.as_millis()
                    );
                    return Err(Error::refused(ErrorCode::RequestTimedOut, Some(&message)));
                }
                _ => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn identify(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            match self.producer.init_producer_id().await {
                Err(error) if may_pass(&error) && began.elapsed() < self.settings.block_max => {
                    sleep(RETRY_PAUSE).await;
                }
                done => return Ok(done.map(drop)?),
            }
        }
    }

    /// Writes the lines of each partition in their order.
    async fn send(&mut self, name: &str, lines: Vec<Line>) -> Result<(), Error> {
        let topic = self.topic(name).await?;
        let count = topic.leaders.len() as u32;
        let led: Vec<u32> = (0..count).filter(|&it| topic.leaders[it as usize].is_some()).collect();
        let at_turn = |turn: usize| led.get(turn % led.len().max(1)).copied().unwrap_or(0);
        if !self.settings.is_round_robin {
            self.turn += 1;
        }
        self.total += lines.len();

        let mut queues: BTreeMap<u32, VecDeque<Line>> = BTreeMap::new();
        for line in lines {
            let (bytes, bytes_max) = (line.bytes, self.settings.record_bytes_max);
            if bytes > bytes_max {
                let why = format!("it has {bytes} bytes, and max.request.size is {bytes_max}");
                self.on_failed(
                    name,
                    &line,
                    Error::refused(ErrorCode::MessageTooLarge, Some(&why)),
                )?;
                continue;
            }
            let partition = match &line.record.key {
                _ if self.settings.is_round_robin => {
                    self.turn += 1;
                    at_turn(self.turn)
                }
                Some(key) => partition_of(key, count),
                None => at_turn(self.turn),
            };
            queues.entry(partition).or_default().push_back(line);
            if self.settings.is_sync {
                self.drain(&topic, &mut queues).await?;
            }
        }
        self.drain(&topic, &mut queues).await
    }

    /// Each round has one batch for each partition, so nothing overtakes a batch that is split and sent again.
    async fn drain(
        &mut self,
        topic: &Topic,
        queues: &mut BTreeMap<u32, VecDeque<Line>>,
    ) -> Result<(), Error> {
        let mut records_max = usize::MAX;
        while !queues.is_empty() {
            self.identify().await?;
            let (mut counts, mut batches) = (Vec::new(), Vec::new());
            for (&partition, queue) in queues.iter() {
                let mut bytes = 0;
                let fitting = queue.iter().take(records_max).take_while(|line| {
                    bytes += line.bytes;
                    bytes <= self.settings.batch_bytes
                });
                let count = fitting.count().max(1);
                let records = queue.iter().take(count).map(|line| line.record.clone()).collect();
                batches.push(self.producer.build_batch(topic, partition, records));
                counts.push(count);
            }
            let mut requests = [batches];
            self.producer.deliver(&mut requests).await;
            let mut error = self.producer.take_last_error();
            records_max = records_max.saturating_mul(2);
            for ((queue, count), batch) in queues.values_mut().zip(counts).zip(&requests[0]) {
                let message = batch.error_message().map(|text| text.as_str());
                match batch.outcome().expect("deliver completes every batch") {
                    Outcome::Acknowledged { .. } => {}
                    Outcome::Unknown { code: None }
                        if self.settings.options.acks == 0 && error.is_none() => {}
                    Outcome::Failed { code: Some(code) } if is_of_record(code) && count > 1 => {
                        records_max = records_max.min(count / 2);
                        continue;
                    }
                    Outcome::Failed { code: Some(code) } if is_of_record(code) => {
                        self.on_failed(&topic.name, &queue[0], Error::refused(code, message))?;
                    }
                    Outcome::Failed { code } | Outcome::Unknown { code } => {
                        let cause = code.map(|code| Error::refused(code, message));
                        let cause = cause.or(error.take().map(Error::from));
                        return stopped(&topic.name, &queue[0], cause);
                    }
                }
                queue.drain(..count);
            }
            queues.retain(|_, queue| !queue.is_empty());
        }
        Ok(())
    }

    fn on_failed(&mut self, topic: &str, line: &Line, error: Error) -> Result<(), Error> {
        if self.settings.is_sync {
            return stopped(topic, line, Some(error));
        }
        self.failed += 1;
        let (number, error) = (line.number, error.with_class());
        output::print_line(&format!(
            "ERROR Error when sending message to topic {topic}, line {number}: {error}"
        ));
        Ok(())
    }
}

fn stopped(topic: &str, line: &Line, cause: Option<Error>) -> Result<(), Error> {
    let cause = cause.unwrap_or(Error::refused(ErrorCode::RequestTimedOut, None)).with_class();
    fail(format!("writing to topic {} stopped near line {}: {cause}", plain(topic), line.number))
}

fn may_pass(error: &CallError) -> bool {
    is_temporary(error) || matches!(error, CallError::ErrorResponse { code } if code.is_retriable())
}

/// Whether other records of the batch may be accepted.
fn is_of_record(code: ErrorCode) -> bool {
    use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    matches!(code, MessageTooLarge | RecordListTooLarge | InvalidRecord | InvalidTimestamp)
}
