//! The results of a search as a file: whole records, or counts.
//!
//! **Invariant.** A file that lacks something ends with a broken connection, so no browser takes it for complete.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::Backend;
use super::cluster::Cluster;
use super::problem::{Outcome, Problem};
use super::records::text_of;
use super::search::{Search, Selection};
use crate::api::console::scan::{Field, Found};
use crate::http::message::{Body, Response, response};
use crate::security::budget::{Budget, CONSOLE_DOWNLOADS};
use crate::types::{csv_field, date};

const RECORDS_PER_STEP: usize = 10_000;
/// The pause after a step that a quota has kept empty.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub(super) struct Options {
    format: Format,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Jsonl,
    Csv,
}

pub(super) async fn serve(
    cluster: &Cluster,
    exports: &Budget,
    selection: Selection,
    Options { format }: Options,
) -> Outcome<Response> {
    let turn = exports
        .try_take(&cluster.spender())
        .ok_or_else(|| Problem::busy("downloads", CONSOLE_DOWNLOADS))?;
    if selection.follow {
        return Err(Problem::invalid("a download cannot follow a topic"));
    }
    let remaining = selection.limit.unwrap_or(usize::MAX);
    let mut export = Export { search: Search::begin(cluster, selection).await?, format, remaining };
    let head = match (format, &export.search.selection.count_by) {
        (Format::Jsonl, _) => "",
        // Without the mark, spreadsheets do not read UTF-8.
        (Format::Csv, None) => "\u{feff}topic,partition,offset,timestamp,key,value,headers\r\n",
        (Format::Csv, Some(_)) => "\u{feff}value,count\r\n",
    };
    // The error of the first step still gets a status.
    let first = head.to_owned() + &export.step(&*cluster.backend).await?;
    let (kind, extension) = match format {
        Format::Jsonl => ("application/jsonl", "jsonl"),
        Format::Csv => ("text/csv; charset=utf-8", "csv"),
    };
    let name = format!("attachment; filename=\"{}.{extension}\"", export.search.selection.topic);
    let ((chunks, body), backend) = (Body::channel(), cluster.backend.clone());
    cluster.backend.spawn(
        cluster.spender(),
        Box::pin(async move {
            tokio::select! {
                biased;
                () = chunks.closed() => {}
                () = export.send(first, &chunks, &*backend) => {}
            }
            drop(turn);
        }),
    );
    let mut response = response(StatusCode::OK, kind, body);
    let name = HeaderValue::try_from(name).expect("the name of a topic that exists is ASCII");
    response.headers_mut().insert(CONTENT_DISPOSITION, name);
    Ok(response)
}

struct Export {
    search: Search,
    format: Format,
    remaining: usize,
}

impl Export {
    async fn send(
        &mut self,
        first: String,
        chunks: &mpsc::Sender<io::Result<Bytes>>,
        backend: &dyn Backend,
    ) {
        let mut next = Ok(first);
        loop {
            let is_last = next.is_err() || self.remaining == 0 || self.search.is_done();
            let chunk =
                next.map(Bytes::from).map_err(|problem: Problem| io::Error::other(problem.line));
            if chunks.send(chunk).await.is_err() || is_last {
                return;
            }
            next = self.step(backend).await;
        }
    }

    async fn step(&mut self, backend: &dyn Backend) -> Outcome<String> {
        let search = &mut self.search;
        let has_advanced = search.step(self.remaining.min(RECORDS_PER_STEP), None).await?;
        if let Some(warning) = search.warnings.pop() {
            return Err(Problem::unavailable(format!("the file would be incomplete: {warning}")));
        }
        if !has_advanced && !search.is_done() {
            backend.sleep(RETRY).await;
        }
        self.remaining -= search.records.len();
        let (topic, format) = (&search.selection.topic, self.format);
        let mut text: String =
            search.records.drain(..).map(|it| format.record(topic, &it)).collect();
        if search.is_done() {
            text.extend(search.counts.iter().map(|(value, count)| format.count(value, *count)));
        }
        Ok(text)
    }
}

impl Format {
    /// JSON has the fields that `ottla produce --input json` reads.
    fn record(self, topic: &str, found: &Found) -> String {
        let Found { partition, offset, timestamp_ms, key, value, .. } = found;
        let headers = found
            .headers
            .iter()
            .map(|(name, value)| json!([to_json(Some(name)), to_json(value.as_ref())]));
        let headers = Value::from_iter(headers);
        if let Format::Jsonl = self {
            let (topic, key, value) =
                (json!(topic), to_json(key.as_ref()), to_json(value.as_ref()));
            return format!(
                "{{\"topic\":{topic},\"partition\":{partition},\"offset\":{offset},\"timestamp_ms\":{timestamp_ms},\
                 \"key\":{key},\"value\":{value},\"headers\":{headers}}}\n"
            );
        }
        let [key, value] =
            [key, value].map(|field| match field.as_ref().map(|it| (text_of(it), it)) {
                None => String::new(),
                Some((Some(text), _)) => cell(text),
                Some((None, field)) => cell(&format!("base64:{}", STANDARD.encode(&field.bytes))),
            });
        let time = date::format(*timestamp_ms).filter(|_| *timestamp_ms >= 0).unwrap_or_default();
        format!(
            "{},{partition},{offset},{time},{key},{value},{}\r\n",
            cell(topic),
            cell(&headers.to_string())
        )
    }

    fn count(self, value: &str, count: u64) -> String {
        match self {
            Format::Jsonl => format!("{{\"value\":{},\"count\":{count}}}\n", json!(value)),
            Format::Csv => format!("{},{count}\r\n", cell(value)),
        }
    }
}

fn to_json(field: Option<&Field>) -> Value {
    let Some(field) = field else { return Value::Null };
    text_of(field).map_or_else(|| json!({ "base64": STANDARD.encode(&field.bytes) }), Value::from)
}

/// A spreadsheet takes a cell that begins with one of these for a formula, also in quotes.
fn cell(text: &str) -> String {
    let is_formula =
        text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    if is_formula { csv_field::quote(&format!("'{text}")) } else { csv_field::quote(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        for formula in ["=1+1", " +1", "-1", "@A1", "\tx"] {
            assert_eq!(cell(formula), format!("\"'{formula}\""));
        }
        assert_eq!(cell("a=1"), "\"a=1\"");
    }
}
