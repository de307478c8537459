//! The results of a search as a file: whole records, or counts.
//!
//! **Invariant.** A file that lacks something ends with a broken connection, so no browser takes it for complete.
//! What is known to be left out before it begins, as behind an open transaction, is in its name and in a header.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, HeaderValue};
use ottla_security::budget::{Budget, CONSOLE_DOWNLOADS};
use serde::Deserialize;
use tokio::sync::mpsc;

use self::format::{Format, Pieces};
use super::Backend;
use super::cluster::Cluster;
use super::problem::{Outcome, Problem};
use super::search::{Search, Selection};
use crate::http::message::{Body, Response, response};

mod format;

const RECORDS_PER_STEP: usize = 10_000;
const CHUNK_BYTES: usize = 256 << 10;
/// For so long the response waits for a first record, so that an error can still have a status.
const HEAD_WAIT_MS: i64 = 5000;
/// The pause after a step that a quota has kept empty.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub(super) struct Options {
    format: Format,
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
        (Format::Csv, None) if export.search.selection.decode => {
            "\u{feff}topic,partition,offset,timestamp,key,value,headers,decoded_key,decoded_value\r\n"
        }
        (Format::Csv, None) => "\u{feff}topic,partition,offset,timestamp,key,value,headers\r\n",
        (Format::Csv, Some(_)) => "\u{feff}value,count\r\n",
    };

    let ends_ms = cluster.backend.now_ms() + HEAD_WAIT_MS;
    export.step(&*cluster.backend).await?;
    while export.search.records.is_empty()
        && !export.is_done()
        && cluster.backend.now_ms() < ends_ms
    {
        export.step(&*cluster.backend).await?;
    }

    let warnings = export.warnings();
    let mark = if export.search.notes.is_empty() { "" } else { ".partial" };
    let (kind, extension) = match format {
        Format::Jsonl => ("application/jsonl", "jsonl"),
        Format::Csv => ("text/csv; charset=utf-8", "csv"),
    };
    let name =
        format!("attachment; filename=\"{}{mark}.{extension}\"", export.search.selection.topic);
    let ((chunks, body), backend) = (Body::channel(), cluster.backend.clone());
    cluster.backend.spawn(
        cluster.spender(),
        Box::pin(async move {
            tokio::select! {
                biased;
                () = chunks.closed() => {}
                () = export.send(Output { chunks: &chunks, text: head.to_owned() }, &*backend) => {}
            }
            drop(turn);
        }),
    );
    let mut response = response(StatusCode::OK, kind, body);
    let name = HeaderValue::try_from(name).expect("the name of a topic that exists is ASCII");
    response.headers_mut().insert(CONTENT_DISPOSITION, name);
    super::warn(&mut response, warnings);
    Ok(response)
}

struct Export {
    search: Search,
    format: Format,
    remaining: usize,
}

/// The body of the response. Errors of sending are ignored: `serve` ends the export when the peer leaves.
struct Output<'a> {
    chunks: &'a mpsc::Sender<io::Result<Bytes>>,
    text: String,
}

impl Output<'_> {
    async fn write(&mut self, pieces: Pieces<'_>) {
        for piece in pieces {
            self.text.push_str(&piece);
            if self.text.len() >= CHUNK_BYTES {
                self.flush().await;
            }
        }
    }

    async fn flush(&mut self) {
        let _ = self.chunks.send(Ok(std::mem::take(&mut self.text).into())).await;
    }
}

impl Export {
    fn is_done(&self) -> bool {
        self.remaining == 0 || self.search.is_done()
    }

    fn warnings(&self) -> Vec<String> {
        let Search { notes, totals, never_matches, .. } = &self.search;
        let skipped = totals
            .skip_reason
            .iter()
            .map(|reason| format!("the filter has no result for some records: {reason}"));
        notes
            .iter()
            .chain(never_matches)
            .chain(&totals.type_mismatch)
            .cloned()
            .chain(skipped)
            .collect()
    }

    /// The first step is done.
    async fn send(&mut self, mut output: Output<'_>, backend: &dyn Backend) {
        let announced = self.search.notes.len();
        loop {
            for found in std::mem::take(&mut self.search.records) {
                let Selection { topic, decode, .. } = &self.search.selection;
                output.write(self.format.record(topic, &found, *decode)).await;
            }
            output.flush().await;
            if self.is_done() {
                break;
            }

            let failure = self.step(backend).await.err().map(|problem| problem.line);
            if let Some(line) = failure.or_else(|| self.search.notes.get(announced).cloned()) {
                let _ = output.chunks.send(Err(io::Error::other(line))).await;
                return;
            }
        }

        for (value, count) in &self.search.counts {
            output.write(self.format.count(value, *count)).await;
        }
        output.flush().await;
    }

    async fn step(&mut self, backend: &dyn Backend) -> Outcome<()> {
        let search = &mut self.search;
        let has_advanced = search.step(self.remaining.min(RECORDS_PER_STEP), None).await?;
        if let Some(warning) = search.warnings.pop() {
            return Err(Problem::unavailable(format!("the file would be incomplete: {warning}")));
        }
        if !has_advanced && !search.is_done() {
            backend.sleep(RETRY).await;
        }
        self.remaining -= search.records.len();

        // An empty file would say that no record matches. A field that all records lack may only be rare, and gets a warning.
        let totals = &search.totals;
        let unjudged = totals.skip_reason.as_ref().filter(|_| totals.not_json == totals.read);
        match unjudged.or(totals.type_mismatch.as_ref()) {
            Some(why) if search.is_done() && totals.matched == 0 => {
                Err(Problem::invalid(format!("the filter could match no record: {why}")))
            }
            _ => Ok(()),
        }
    }
}
