//! Reads the files of `--input` as `ottla produce` reads them, and divides their records into waves.

use std::path::Path;

use clap::{Args, ValueEnum};
use ottla_client::partitioner::partition_of;
use ottla_commands::escape::{quoted, unescape};
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::position::now_ms;
use ottla_commands::produce::input::{self, Framing, Item, Source};
use ottla_commands::produce::parse::{Parsed, Parser};

use super::plan::{Data, Input, InputHeader};

const WAVES: usize = 6;
/// Of one file. Each run feeds all of it, and each plan has a copy.
const RECORDS_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 << 20;

#[derive(Args, Debug)]
pub struct InputFlags {
    /// A topic that the program reads, and a file with a record in each line; may be repeated
    #[arg(long, value_name = "TOPIC=FILE")]
    input: Vec<String>,
    /// The format of the lines
    #[arg(long, value_name = "FORMAT", default_value = "text", requires = "input")]
    input_format: InputFormat,
    /// The text between the key and the value of each line [default: the keys are k1, k2 and so on]
    #[arg(
        short = 'K',
        long,
        value_name = "TEXT",
        requires = "input",
        conflicts_with = "input_format"
    )]
    key_delimiter: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// The value, or with -K the key and the value
    Text,
    /// An object as `ottla consume --json` prints it
    Json,
}

pub async fn read(flags: &InputFlags, partitions: u32) -> Result<Vec<Vec<Input>>, Failure> {
    let mut waves = vec![Vec::new(); WAVES];
    let mut count = 0;

    for named in &flags.input {
        let Some((topic, path)) = named.split_once('=').filter(|(topic, _)| !topic.is_empty())
        else {
            return Err(Failure::Usage(format!("--input {} is not TOPIC=FILE", quoted(named))));
        };
        let began_ms = now_ms();
        let records = read_file(flags, Path::new(path)).await;
        let records = records.map_err(|problem| Failure::Usage(format!("{path}: {problem}")))?;

        let len = records.len();
        for (index, mut parsed) in records.into_iter().enumerate() {
            count += 1;
            if flags.input_format == InputFormat::Text && parsed.record.key.is_none() {
                parsed.record.key = Some(format!("k{count}").into());
            }
            let by_key = parsed.record.key.as_ref().map(|key| partition_of(key, partitions));
            let partition = by_key.unwrap_or(parsed.partition.unwrap_or(count) % partitions);
            waves[index * WAVES / len].push(to_input(topic, partition, parsed, began_ms));
        }
    }

    waves.retain(|wave| !wave.is_empty());
    Ok(waves)
}

/// The parser gives the present time to a record without a timestamp.
fn to_input(topic: &str, partition: u32, parsed: Parsed, began_ms: i64) -> Input {
    let record = parsed.record;
    let headers = record.headers.into_iter();
    let headers =
        headers.map(|header| InputHeader { key: Data(header.key), value: header.value.map(Data) });
    let is_present = (began_ms..=now_ms()).contains(&record.timestamp_ms);

    Input {
        topic: topic.to_owned(),
        partition,
        key: record.key.map(Data),
        value: record.value.map(Data),
        headers: headers.collect(),
        timestamp_ms: (!is_present).then_some(record.timestamp_ms),
        decoded: None,
    }
}

async fn read_file(flags: &InputFlags, path: &Path) -> Result<Vec<Parsed>, String> {
    let key_delimiter =
        flags.key_delimiter.as_deref().map(unescape).filter(|text| !text.is_empty());
    let is_json = flags.input_format == InputFormat::Json;
    let parser = Parser { is_json, key_delimiter, ..Parser::default() };
    let framing = Framing { delimiter: Some(b"\n".to_vec()), is_text: true, parser };
    let mut items = input::Input::read(vec![Source::File(path.to_owned())], framing);

    let mut records = Vec::new();
    let mut bytes = 0;
    while items.wait().await {
        match items.try_next() {
            Some(Item::Record(_, Ok(parsed))) => {
                let value = parsed.record.value.as_deref();
                // An editor leaves such lines, and the program could not parse them.
                if !is_json
                    && parsed.record.key.is_none()
                    && value.is_some_and(|text| text.trim_ascii().is_empty())
                {
                    continue;
                }
                bytes += value.map_or(0, <[u8]>::len);
                records.push(parsed);
            }
            Some(Item::Record(place, Err(failure))) => {
                return Err(format!("line {}: {failure}", place.number));
            }
            Some(Item::Unreadable(_, failure)) => {
                // That advice names flags of `ottla produce`.
                let problem = failure.to_string();
                return Err(problem.split(". Use --").next().unwrap_or_default().to_owned());
            }
            Some(Item::NotUtf8(place)) => {
                output::warn(&format!(
                    "{}, line {} is not UTF-8; its bytes are fed unchanged",
                    path.display(),
                    place.number
                ));
            }
            Some(Item::Warning(_)) | None => {}
        }
        if records.len() > RECORDS_MAX || bytes > BYTES_MAX {
            return Err(format!(
                "it has more than {RECORDS_MAX} records or {} MiB. Sixty records are enough",
                BYTES_MAX >> 20
            ));
        }
    }

    let first = records.first().ok_or("it has no record")?;
    if matches!(first.record.value.as_deref().map(<[u8]>::trim_ascii), Some(b"[" | b"{")) {
        return Err(
            "it is JSON over several lines. Write one record in each line: jq -c '.[]'".to_owned()
        );
    }

    let as_json = Parser { is_json: true, ..Parser::default() };
    if !is_json && first.record.value.clone().is_some_and(|line| as_json.parse(line).is_ok()) {
        let name = path.display();
        output::warn(&format!(
            "each line of {name} is one value; for keys and values add --input-format json"
        ));
    }
    Ok(records)
}
