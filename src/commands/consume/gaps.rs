//! The records that a consumer was to print and could not, for which it must not exit with 0.

use std::ops::Range;

use ottla_admin::words::plural;
use ottla_client::consumer::Consumer;
use ottla_os::TokioEnv;

use crate::failure::Failure;
use crate::output;
use crate::refusal::PARTLY_DONE;

#[derive(Debug, Default)]
pub struct Gaps {
    /// The offsets that were deleted before they were read. Each range has got a warning.
    deleted: usize,
    /// A line for each other cause.
    causes: Vec<String>,
}

impl Gaps {
    pub fn add(&mut self, cause: String) {
        self.causes.push(cause);
    }

    /// Warns at once, because the command may run for a long time. An empty range is no gap.
    pub fn add_deleted(&mut self, topic: &str, partition: u32, offsets: Range<i64>) {
        if offsets.is_empty() {
            return;
        }

        self.deleted += (offsets.end - offsets.start) as usize;
        output::warn(&format!(
            "offsets {} to {} of {topic}-{partition} were deleted before they were read",
            offsets.start,
            offsets.end - 1
        ));
    }

    /// Retention or a trim may overtake a slow reader, or a group between two runs.
    pub fn add_missed(&mut self, consumer: &mut Consumer<TokioEnv>) {
        for ((topic, partition), offsets) in consumer.take_missed() {
            let name = &consumer.topics()[&topic].name;
            self.add_deleted(name, partition, offsets.start.0..offsets.end.0);
        }
    }

    pub fn finish(mut self) -> Result<(), Failure> {
        if self.deleted > 0 {
            self.causes.push(format!(
                "up to {} had been deleted. A longer retention keeps records for late readers",
                plural(self.deleted, "record")
            ));
        }
        if self.causes.is_empty() {
            return Ok(());
        }

        let lines = self.causes.iter().map(|cause| format!("the output is incomplete: {cause}"));
        Err(Failure::Several { code: PARTLY_DONE, lines: lines.collect() })
    }
}
