//! The report as JUnit XML, and as one HTML page without scripts. Pure.

use std::collections::BTreeSet;

use ottla_commands::escape::visible;

use super::{Report, RunResult, Verdict};
use crate::engine::narration;
use crate::engine::run::Outcome;
use crate::history::{Call, Event, ProcessNumber, Step};

/// Beyond this, the timeline has only the story, the faults and the processes.
const ROWS_MAX: usize = 3000;
const COLUMNS_MAX: usize = 6;

const STYLE: &str = "
:root { color-scheme: light dark; font: 15px/1.45 system-ui, sans-serif }
body { max-width: 78rem; margin: 2rem auto; padding: 0 1rem }
h1 { font-size: 1.4rem } h2 { font-size: 1.1rem; margin-top: 2rem }
pre { white-space: pre-wrap; overflow-wrap: anywhere; background: #8881; padding: .8rem; border-radius: 6px }
table { border-collapse: collapse; width: 100% }
th { text-align: left; position: sticky; top: 0; background: Canvas }
td, th { padding: .15rem .6rem; border-bottom: 1px solid #8883; vertical-align: top; overflow-wrap: anywhere }
td:first-child { white-space: nowrap; font-variant-numeric: tabular-nums; width: 1% }
.violated, .fault { color: light-dark(#b3261e, #ff8a80) } .passed { color: light-dark(#1b6e2d, #7bd88f) }
.story, .fault { font-weight: 600 } .story { background: #fc03 } .fault { background: #f002 }
#all:not(:checked) ~ table .other { display: none }
";

/// Text stays text in XML and in HTML.
fn escape(text: &str) -> String {
    let text = visible(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn escape_lines<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(lines.map(|line| escape(&line.replace('\t', "    ")))).join("\n")
}

fn details(report: &Report) -> String {
    escape_lines(report.lines().iter().skip(1).map(String::as_str))
}

pub(super) fn junit(report: &Report) -> String {
    let summary = escape(&report.summary);
    let details = details(report);
    let case = |name: &str, seconds: f64, content: &str| {
        format!(
            "  <testcase classname=\"ottla.chaos\" name=\"{}\" time=\"{seconds:.3}\">{content}</testcase>\n",
            escape(name)
        )
    };

    let mut cases: Vec<String> = Vec::new();
    for run in &report.runs {
        let content = match run.result {
            RunResult::Passed => String::new(),
            RunResult::Violated => format!("<failure message=\"{summary}\">{details}</failure>"),
            RunResult::Stalled | RunResult::NoFaultFired | RunResult::Undecided => {
                format!("<skipped message=\"{}\"/>", run.result.name())
            }
        };
        cases.push(case(&run.name, run.seconds, &content));
    }
    let errors = usize::from(report.result == Verdict::Inconclusive);
    if errors > 0 {
        cases.push(case(
            "conclusive",
            0.0,
            &format!("<error message=\"{summary}\">{details}</error>"),
        ));
    }

    let count = |result: RunResult| report.runs.iter().filter(|run| run.result == result).count();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuite name=\"ottla chaos\" tests=\"{}\" failures=\"{}\" errors=\"{errors}\" skipped=\"{}\">\n\
         {}  <system-out>{details}</system-out>\n</testsuite>\n",
        cases.len(),
        count(RunResult::Violated),
        count(RunResult::Stalled) + count(RunResult::NoFaultFired) + count(RunResult::Undecided),
        cases.concat()
    )
}

pub(super) fn html(report: &Report) -> String {
    let result = report.result.name();
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>ottla chaos: {result}</title>\n<style>{STYLE}</style>\n\
         <h1><span class=\"{result}\">{result}:</span> {}</h1>\n<p><code>{}</code> promises {}.</p>\n",
        escape(&report.summary),
        escape(&report.command.join(" ")),
        report.expect.name()
    );
    if report.lines().len() > 1 {
        page += &format!("<pre>{}</pre>\n", details(report));
    }

    if let Some(outcome) = &report.timeline {
        page += &timeline(
            outcome,
            report.violation.as_ref().map(|finding| &finding.explanation.indexes),
        );
        page += &format!(
            "<details><summary>The program's output</summary><pre>{}</pre></details>\n",
            escape_lines(outcome.log.lines())
        );
    }

    page += "<h2>Runs</h2>\n<table>\n<tr><th>Run<th>Result<th>Faults\n";
    for run in &report.runs {
        let faults = run
            .faults
            .iter()
            .map(|fault| escape(&fault.text) + if fault.fired { "" } else { " (not fired)" });
        page += &format!(
            "<tr><td>{}<td>{}<td>{}\n",
            escape(&run.name),
            run.result.name(),
            Vec::from_iter(faults).join("<br>")
        );
    }
    page + "</table>\n</html>\n"
}

/// A column for each process. `story` has the indexes of the steps that explain the violation.
fn timeline(outcome: &Outcome, story: Option<&BTreeSet<usize>>) -> String {
    let processes: BTreeSet<ProcessNumber> =
        outcome.steps.iter().filter_map(|step| step.process).collect();
    let columns: Vec<ProcessNumber> = processes.into_iter().take(COLUMNS_MAX).collect();
    let headings: String =
        columns.iter().map(|number| format!("<th>Process {}", number.0)).collect();
    let checked = if story.is_none() { " checked" } else { "" };
    let mut table = format!(
        "<h2>Timeline</h2>\n<section><input type=\"checkbox\" id=\"all\"{checked}> <label for=\"all\">All steps</label>\n\
         <table>\n<tr><th>Time{headings}\n"
    );

    let Some(first) = outcome.steps.first() else { return table + "</table></section>\n" };
    for (index, step) in outcome.steps.iter().enumerate() {
        let class = match step.event {
            Event::Fired { .. } | Event::Ended { .. } => "fault",
            _ if story.is_some_and(|story| story.contains(&index)) => "story",
            Event::Started { .. } | Event::Exited { .. } | Event::Note(_) => "run",
            _ if index < ROWS_MAX && is_shown(step) => "other",
            _ => continue,
        };

        let text = escape(&narration::step(step, &|_| false));
        let cells = match columns.iter().position(|number| Some(*number) == step.process) {
            Some(column) => format!(
                "{}<td>{text}{}",
                "<td>".repeat(column),
                "<td>".repeat(columns.len() - column - 1)
            ),
            None => format!("<td colspan=\"{}\">{text}", columns.len().max(1)),
        };
        table += &format!(
            "<tr class=\"{class}\"><td>{:.3} s{cells}\n",
            step.at.since(first.at).as_secs_f64()
        );
    }
    table + "</table></section>\n"
}

/// A call is shown once: with its reply, if it gets one.
fn is_shown(step: &Step) -> bool {
    match &step.event {
        Event::Sent(call) => matches!(&**call, Call::Produce(produce) if produce.acks == 0),
        Event::Connected | Event::Applied(_) => false,
        _ => true,
    }
}
